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
import { detach } from '../../std/detach.ts'
import { HeadraceError } from '../../std/errors.ts'
import { Lifetime } from '../../std/lifetime.ts'
import {
  checkQueueName,
  checkTopic,
  type QueueCapabilities,
  queueClosed,
  type QueueEngine,
  type QueueTopic,
  type TopicOptions,
  topicUnknown,
} from '../contract.ts'
import { retryWhileBusy } from '../../connections/sqlite-busy.ts'
import { type Deferred, deferred } from '../../std/deferred.ts'
import { sqliteError } from '../../connections/sqlite-errors.ts'
import { openQueueFile } from './file.ts'
import type { LeaseHost, Touches } from './lease.ts'
import { QueueStore } from './store.ts'
import { SqliteTopic } from './topic.ts'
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
  readonly #life = new Lifetime(queueClosed)
  #steps: Step[] = []
  #flushing = false
  #endPoll: (() => void) | null = null
  #seenVersion = 0
  #full = true
  /** Why nothing is written any more. */
  #failed: HeadraceError | null = null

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
    return this.#life.isOver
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

  close(): Promise<void> {
    return this.#life.close(async () => this.#close())
  }

  #close(): void {
    for (const wake of this.#waiting.keys()) wake()
    for (const { answer } of this.#steps.splice(0)) answer.reject(queueClosed())
    try {
      this.#database.close()
    } catch (error) {
      throw sqliteError(this.#file, error)
    }
  }

  /** Runs a step in the next group. `durable`: it resolves when it is on disk, and wakes those who wait for what it touches. */
  step<T>(durable: boolean, run: () => T, touches: Touches = durable ? 'all' : 'none'): Promise<T> {
    if (this.#life.isOver) return Promise.reject(queueClosed())
    if (this.#failed !== null) return Promise.reject(this.#failed)
    const answer = deferred<unknown>()
    this.#steps.push({ run, durable, touches, answer })
    if (!this.#flushing) {
      this.#flushing = true
      setImmediate(() => detach(this.#flush()))
    }
    return answer.promise as Promise<T>
  }

  /** Reads what is committed. */
  read<T>(run: () => T): T {
    this.#life.check()
    try {
      return run()
    } catch (error) {
      throw sqliteError(this.#file, error)
    }
  }

  /** Calls back when something may have happened there, or the engine is closed; returns the way to stop. */
  watch(wake: () => void, place: string): () => void {
    this.#waiting.set(wake, place)
    this.#endPoll ??= this.#life.every(this.#pollMs, 'busy', () => this.#look())
    return () => {
      this.#waiting.delete(wake)
      if (this.#waiting.size > 0) return
      this.#endPoll?.()
      this.#endPoll = null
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
        await retryWhileBusy(this.#file, performance.now() + this.#timeoutMs, () => this.#commit(group), this.#life.signal)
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

  /** `isCareful`: each step has a savepoint, which costs too much for every group. */
  #commit(group: readonly Step[], isCareful = false): void {
    this.#life.check()
    this.#synchronous(group.some(({ durable }) => durable))
    this.#database.exec('begin immediate')
    const done: (() => void)[] = []
    try {
      for (const { run, answer } of group) {
        try {
          const value = isCareful ? this.#alone(run) : run()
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
      // No error of the file: one step has failed for what it was given, and the others must not.
      if (!isCareful && sqliteError(this.#file, error).code === 'sql-failed') return this.#commit(group, true)
      throw error
    }
    for (const tell of done) tell()
    this.#wakeFor(group)
  }

  /** Runs a step whose own failure undoes only what it has written, and is a refusal then. */
  #alone(run: () => unknown): unknown {
    this.#database.exec('savepoint step')
    try {
      const value = run()
      this.#database.exec('release step')
      return value
    } catch (error) {
      const why = sqliteError(this.#file, error)
      if (!this.#database.isTransaction || (why !== error && why.code !== 'sql-failed')) throw error
      this.#database.exec('rollback to step; release step')
      throw why
    }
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
