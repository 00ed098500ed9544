/**
 * A message queue in a SQLite file, for the processes of one machine. Not on a
 * network file system.
 *
 * Calls are committed in groups. A group that keeps messages commits with `synchronous=FULL`;
 * one that only moves on (leases, acknowledgements) with NORMAL, since what a
 * power cut takes from those is delivered again.
 *
 * It runs on the caller's thread. A worker would free the event loop during the
 * fsync (about 0.2 ms a group), and cost a message to it and back for each
 * batch, which is what a batch costs here.
 *
 * Messages of other processes are noticed by `pragma data_version`, asked every
 * `pollMs` while somebody waits; those of this process at once.
 */
import type { StatementSyncInstance } from '@photostructure/sqlite'
import { checkNames, checkWhole } from '../../std/options/bounds.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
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
import { checkFile } from '../../connections/sqlite/file.ts'
import { CommitGroups } from '../../connections/sqlite/group-commit.ts'
import type { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { openQueueFile } from './file.ts'
import type { LeaseHost, Touches } from './lease.ts'
import { QueueStore } from './store.ts'
import { SqliteTopic } from './topic.ts'
import { withOldCapabilities } from '../../deprecated/queue/capabilities.ts'

export interface SqliteQueueOptions {
  /** Path of the file; it is made when it is missing, its folder is not. Use a file of its own. */
  readonly file: string
  /** Longest time for one call, in milliseconds: how long it tries while other processes write. Default: 5000. */
  readonly timeoutMs?: number | undefined
  /** How often a consumer that waits looks for messages of other processes, in milliseconds. Default: 2. */
  readonly pollMs?: number | undefined
  /** Memory for pages of the file, in KiB. Default: 16384. */
  readonly cacheKiB?: number | undefined
}

export const sqliteQueueCapabilities: QueueCapabilities = withOldCapabilities({
  expires: true,
  dedupes: true,
  exactBounds: true,
  remembersTopics: true,
  pauses: true,
})

/** Calls in one group. */
const groupCallsMax = 4_096

/** A message queue in a SQLite file: `createQueue({ engine: sqliteQueue({ file }) })`. */
export function sqliteQueue(options: SqliteQueueOptions): QueueEngine {
  return new SqliteQueueEngine(options)
}

class SqliteQueueEngine implements QueueEngine, LeaseHost {
  readonly engine = 'sqlite'
  readonly capabilities = sqliteQueueCapabilities
  readonly store: QueueStore
  readonly #file: SqliteWriter
  readonly #groups: CommitGroups<Touches>
  readonly #pollMs: number
  readonly #version: StatementSyncInstance
  /** Who waits, and for what. */
  readonly #waiting = new Map<() => void, string>()
  readonly #life = new Lifetime(queueClosed)
  #endPoll: (() => void) | null = null
  #seenVersion = 0

  constructor(options: SqliteQueueOptions) {
    checkNames('sqliteQueue', options, ['file', 'timeoutMs', 'pollMs', 'cacheKiB'])
    const { file, timeoutMs = 5_000, pollMs = 2, cacheKiB = 16_384 } = options
    checkFile(file)
    checkWhole('timeoutMs', timeoutMs, 10, 60_000)
    checkWhole('pollMs', pollMs, 1, 60_000)
    checkWhole('cacheKiB', cacheKiB, 64, 16 * 1024 ** 2)
    this.#pollMs = pollMs
    this.#file = openQueueFile(file, this.#life, cacheKiB, timeoutMs)
    this.#groups = new CommitGroups(this.#file, { groupCallsMax, timeoutMs, committed: (group) => this.#wakeFor(group) })
    this.#version = this.#file.database.prepare('pragma data_version')
    this.store = new QueueStore(this.#file)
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
    return this.#life.close(async () => {
      for (const wake of this.#waiting.keys()) wake()
      this.#file.close()
    })
  }

  /** Runs a step in the next group. `durable`: it resolves when it is on disk, and wakes those who wait for what it touches. */
  step<T>(durable: boolean, run: () => T, touches: Touches = durable ? 'all' : 'none'): Promise<T> {
    return this.#groups.call(run, durable, touches)
  }

  /** Reads what is committed. */
  read<T>(run: () => T): T {
    return this.#file.read(run)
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

  /** Who is woken looks at its partition, which costs more than the append of a message: only those that it concerns. */
  #wakeFor(group: readonly { readonly note: Touches }[]): void {
    const places = new Set<string>()
    let all = false
    for (const { note: touches } of group) {
      if (touches === 'all') all = true
      else if (touches !== 'none') for (const place of touches) places.add(place)
    }
    for (const [wake, place] of this.#waiting) if (all || places.has(place)) wake()
  }
}
