/**
 * A message queue in a SQLite file, for the processes of one machine. Not on a
 * network file system.
 *
 * Group commit: calls that are made while the last group was on its way to the
 * disk go into the next one together, in the order in which they were made, in
 * one transaction. A group that keeps messages commits with `synchronous=FULL`;
 * one that only moves on (leases, acknowledgements) with NORMAL, since what a
 * power cut takes from those is delivered again.
 *
 * It runs on the caller's thread. A worker would free the event loop during the
 * fsync (about 0.2 ms a group), and cost a message to it and back for each
 * batch, which is what a batch costs here.
 *
 * An fsync that fails ends the engine: the kernel has marked the pages clean, so
 * that a later one would succeed and say nothing about them. Whoever opens the
 * file again begins with what is there.
 *
 * Messages of other processes are noticed by `pragma data_version`, asked every
 * `pollMs` while somebody waits; those of this process at once.
 */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { checkNames, checkWhole } from '../../std/bounds.ts'
import { HeadraceError } from '../../std/errors.ts'
import {
  type Appended,
  checkQueueName,
  checkTopic,
  type LeaseOptions,
  leaseTtlMsMax,
  leaseTtlMsMin,
  type NewMessage,
  type QueueCapabilities,
  type QueueEngine,
  type QueueLease,
  type QueueTopic,
  sharedPartition,
  type TopicOptions,
  topicUnknown,
} from '../contract.ts'
import { retryWhileBusy } from '../../connections/sqlite-busy.ts'
import { type Deferred, deferred } from '../../std/deferred.ts'
import { sqliteError } from '../../connections/sqlite-errors.ts'
import { openQueueFile } from './file.ts'
import { type LeaseHost, SqliteLease, waitingFor } from './lease.ts'
import type { TopicRow } from './rows.ts'
import { QueueStore } from './store.ts'
import { withOldCapabilities } from '../../deprecated/queue/capabilities.ts'

export interface SqliteQueueOptions {
  /** Path of the file; it is made when it is missing, its folder is not. Use a file of its own. */
  readonly file: string
  /** Longest time for one call, in milliseconds: how long it tries while other processes write. Default: 5000. */
  readonly timeoutMs?: number
  /** How often a consumer that waits looks for messages of other processes, in milliseconds. Default: 2. */
  readonly pollMs?: number
  /** Memory for pages of the file, in KiB. Default: 16384. */
  readonly cacheKiB?: number
}

export const sqliteQueueCapabilities: QueueCapabilities = withOldCapabilities({
  expires: true,
  dedupes: true,
  exactBounds: true,
  remembersTopics: true,
  pauses: true,
})

/** How long the thread itself waits for another process, in milliseconds; longer waits leave the event loop free. */
const busyMs = 5
/** SQLITE_IOERR_FSYNC and SQLITE_IOERR_DIR_FSYNC. */
const syncFailures = [1_034, 1_290]
/** Calls in one group. */
const groupCallsMax = 4_096

/** Partitions whose waiting consumers a step concerns, or messages whose status does. */
type Touches = ReadonlySet<string> | 'all' | 'none'

interface Step {
  readonly run: () => unknown
  readonly durable: boolean
  readonly touches: Touches
  readonly answer: Deferred<unknown>
}

/** A message queue in a SQLite file: `createQueue({ engine: sqliteQueue({ file }) })`. */
export function sqliteQueue(options: SqliteQueueOptions): QueueEngine {
  return new SqliteQueueEngine(options)
}

class SqliteQueueEngine implements QueueEngine, LeaseHost {
  readonly engine = 'sqlite'
  readonly capabilities = sqliteQueueCapabilities
  readonly store: QueueStore
  readonly #file: string
  readonly #timeoutMs: number
  readonly #pollMs: number
  readonly #database: DatabaseSyncInstance
  readonly #version: StatementSyncInstance
  /** Who waits, and for what. */
  readonly #waiting = new Map<() => void, string>()
  #steps: Step[] = []
  #flushing = false
  #poll: NodeJS.Timeout | null = null
  #seenVersion = 0
  #full = true
  /** Why nothing is written any more. */
  #failed: HeadraceError | null = null
  #closed = false

  constructor(options: SqliteQueueOptions) {
    checkNames('sqliteQueue', options, ['file', 'timeoutMs', 'pollMs', 'cacheKiB'])
    const { file, timeoutMs = 5_000, pollMs = 2, cacheKiB = 16_384 } = options
    if (typeof file !== 'string' || file === '' || file === ':memory:' || file.includes('\0'))
      throw new HeadraceError('option-invalid', 'file must be the path of a SQLite file.')
    checkWhole('timeoutMs', timeoutMs, 10, 60_000)
    checkWhole('pollMs', pollMs, 1, 60_000)
    checkWhole('cacheKiB', cacheKiB, 64, 16 * 1024 ** 2)
    this.#file = file
    this.#timeoutMs = timeoutMs
    this.#pollMs = pollMs
    this.#database = openQueueFile(file, cacheKiB, busyMs, timeoutMs)
    this.#version = this.#database.prepare('pragma data_version')
    this.store = new QueueStore(this.#database)
  }

  get closed(): boolean {
    return this.#closed
  }

  async declare(options: TopicOptions): Promise<QueueTopic> {
    checkTopic(options)
    return new SqliteTopic(this, await this.step(true, () => this.store.declare(options)))
  }

  async open(name: string): Promise<QueueTopic> {
    checkQueueName('topic', name)
    const topic = this.read(() => this.store.topic(name))
    if (topic === null) throw topicUnknown(name)
    return new SqliteTopic(this, topic)
  }

  async topics(): Promise<string[]> {
    return this.read(() => this.store.topics())
  }

  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    for (const wake of this.#waiting.keys()) wake()
    if (this.#poll !== null) clearInterval(this.#poll)
    for (const { answer } of this.#steps.splice(0)) answer.reject(queueClosed())
    try {
      this.#database.close()
    } catch (error) {
      throw sqliteError(this.#file, error)
    }
  }

  /** Runs a step in the next group. `durable`: it resolves when it is on disk, and wakes those who wait for what it touches. */
  step<T>(durable: boolean, run: () => T, touches: Touches = durable ? 'all' : 'none'): Promise<T> {
    if (this.#closed) return Promise.reject(queueClosed())
    if (this.#failed !== null) return Promise.reject(this.#failed)
    const answer = deferred<unknown>()
    this.#steps.push({ run, durable, touches, answer })
    if (!this.#flushing) {
      this.#flushing = true
      setImmediate(() => void this.#flush())
    }
    return answer.promise as Promise<T>
  }

  /** Reads what is committed. */
  read<T>(run: () => T): T {
    if (this.#closed) throw queueClosed()
    try {
      return run()
    } catch (error) {
      throw sqliteError(this.#file, error)
    }
  }

  /** Calls back when something may have happened there, or the engine is closed; returns the way to stop. */
  watch(wake: () => void, place: string): () => void {
    this.#waiting.set(wake, place)
    this.#poll ??= setInterval(() => this.#look(), this.#pollMs)
    return () => {
      this.#waiting.delete(wake)
      if (this.#waiting.size > 0 || this.#poll === null) return
      clearInterval(this.#poll)
      this.#poll = null
    }
  }

  #look(): void {
    try {
      const { data_version: version } = this.#version.get() as { data_version: number }
      if (version === this.#seenVersion) return
      this.#seenVersion = version
    } catch {
      // Another process holds the file for a moment; next time.
      return
    }
    for (const wake of this.#waiting.keys()) wake()
  }

  async #flush(): Promise<void> {
    while (this.#steps.length > 0) {
      const group = this.#steps.splice(0, groupCallsMax)
      try {
        await retryWhileBusy(this.#file, performance.now() + this.#timeoutMs, () => this.#commit(group))
      } catch (error) {
        const ours = sqliteError(this.#file, error)
        for (const { answer } of group) answer.reject(ours)
        if (syncFailures.includes(Number(ours.details?.['sqliteCode']))) this.#fail(ours)
      }
      // What the answers set off comes into the next group.
      if (this.#steps.length === 0) await new Promise((resolve) => setImmediate(resolve))
    }
    this.#flushing = false
  }

  #fail(why: HeadraceError): void {
    this.#failed = why
    for (const { answer } of this.#steps.splice(0)) answer.reject(why)
  }

  #commit(group: readonly Step[]): void {
    if (this.#closed) throw queueClosed()
    this.#synchronous(group.some(({ durable }) => durable))
    this.#database.exec('begin immediate')
    const done: (() => void)[] = []
    try {
      for (const { run, answer } of group) {
        try {
          const value = run()
          done.push(() => answer.resolve(value))
        } catch (error) {
          // A refusal of ours has written nothing; anything else ends the group.
          if (!HeadraceError.is(error)) throw error
          done.push(() => answer.reject(error))
        }
      }
      this.#database.exec('commit')
    } catch (error) {
      if (this.#database.isTransaction) this.#database.exec('rollback')
      throw error
    }
    for (const tell of done) tell()
    this.#wakeFor(group)
  }

  /** Who is woken looks at its partition, which costs more than the append of a message: only those that it concerns. */
  #wakeFor(group: readonly Step[]): void {
    const places = new Set<string>()
    let all = false
    for (const { touches } of group) {
      if (touches === 'all') all = true
      else if (touches !== 'none') for (const place of touches) places.add(place)
    }
    for (const [wake, place] of this.#waiting) if (all || places.has(place)) wake()
  }

  #synchronous(full: boolean): void {
    if (full === this.#full) return
    this.#database.exec(`pragma synchronous = ${full ? 'full' : 'normal'}`)
    this.#full = full
  }
}

class SqliteTopic implements QueueTopic {
  readonly name: string
  readonly partitions: number
  readonly isFirstFormat: boolean
  readonly #engine: SqliteQueueEngine
  readonly #row: TopicRow

  constructor(engine: SqliteQueueEngine, row: TopicRow) {
    this.name = row.name
    this.partitions = row.partitions
    this.isFirstFormat = row.is_first_format === 1
    this.#engine = engine
    this.#row = row
  }

  append(messages: readonly NewMessage[]): Promise<Appended[]> {
    const { store } = this.#engine
    const touched = new Set(messages.map(({ partition }) => waitingFor(this.#row.n, partition)))
    const keep = (): Appended[] => {
      // Read in the same transaction: another process may have set it anew.
      const topic = store.topic(this.name)
      if (topic === null) throw topicUnknown(this.name)
      return store.append(topic, messages, Date.now())
    }
    return this.#engine.step(true, keep, touched)
  }

  appendDue(schedule: string, at: number, message: NewMessage): Promise<void> {
    return this.#engine.step(true, () => this.#engine.store.appendDue(this.#row, schedule, at, message))
  }

  async lease(options: LeaseOptions): Promise<QueueLease | null> {
    checkQueueName('group', options.group)
    checkWhole('partition', options.partition, sharedPartition, this.partitions - 1)
    checkWhole('ttlMs', options.ttlMs, leaseTtlMsMin, leaseTtlMsMax)
    const epoch = await this.#engine.step(false, () => this.#engine.store.lease(this.#row, options), 'all')
    return epoch === null ? null : new SqliteLease(this.#engine, this.#row, options, epoch)
  }

  async groups(): Promise<string[]> {
    return this.#engine.read(() => this.#engine.store.groups(this.#row))
  }

  async consumers(group: string): Promise<number> {
    return this.#engine.read(() => this.#engine.store.consumers(this.#row, group))
  }

  async counts(group: string): ReturnType<QueueTopic['counts']> {
    return this.#engine.read(() => this.#engine.store.counts(this.#row, group))
  }

  async peek(group: string, partition: number, limit: number): ReturnType<QueueTopic['peek']> {
    return this.#engine.read(() => this.#engine.store.peek(this.#row, group, partition, limit))
  }

  async delayed(group: string, limit: number): ReturnType<QueueTopic['delayed']> {
    return this.#engine.read(() => this.#engine.store.delayed(this.#row, group, limit))
  }

  reschedule(id: string, dueAt: number): Promise<boolean> {
    return this.#engine.step(true, () => this.#engine.store.reschedule(this.#row, id, dueAt))
  }

  cancel(ids: readonly string[]): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.cancel(this.#row, ids))
  }

  async deadLetters(query: Parameters<QueueTopic['deadLetters']>[0]): ReturnType<QueueTopic['deadLetters']> {
    return this.#engine.read(() => this.#engine.store.deadLetters(this.#row, query))
  }

  redrive({ group, letters, limit }: Parameters<QueueTopic['redrive']>[0]): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.redrive(this.#row, group, letters, limit))
  }

  drop({ group, letters }: Parameters<QueueTopic['drop']>[0]): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.drop(this.#row, group, letters))
  }

  purge(group: string): Promise<number> {
    return this.#engine.step(true, () => this.#engine.store.purge(this.#row, group))
  }

  keepStatus(group: string, id: string, status: string, retentionMs: number): Promise<void> {
    const keep = (): void => this.#engine.store.keepStatus(this.#row, group, id, status, Date.now(), retentionMs)
    return this.#engine.step(false, keep, new Set([this.#following(group, id)]))
  }

  async status(group: string, id: string): Promise<string | null> {
    return this.#engine.read(() => this.#engine.store.status(this.#row, group, id))
  }

  async watchStatus(group: string, id: string, wake: () => void): Promise<() => void> {
    return this.#engine.watch(wake, this.#following(group, id))
  }

  setPaused(group: string, paused: boolean): Promise<void> {
    return this.#engine.step(true, () => this.#engine.store.setPaused(this.#row, group, paused))
  }

  async isPaused(group: string): Promise<boolean> {
    return this.#engine.read(() => this.#engine.store.isPaused(this.#row, group))
  }

  #following(group: string, id: string): string {
    return `${this.#row.n} ${group} ${id}`
  }
}

const queueClosed = (): HeadraceError => new HeadraceError('queue-closed', 'The queue is closed: do not use it after close().')
