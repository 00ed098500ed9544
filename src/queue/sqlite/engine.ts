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
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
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
import { GroupCommit } from '../../connections/sqlite/group-commit.ts'
import type { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { openQueueFile } from './file.ts'
import type { LeaseHost, WakeScope } from './lease.ts'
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
  readonly #groups: GroupCommit<WakeScope>
  readonly #pollMs: number
  readonly #version: StatementSyncInstance
  /** Who waits, and for what. */
  readonly #watchers = new Map<() => void, string>()
  readonly #lifetime = new Lifetime(queueClosed)
  #stopPolling: (() => void) | null = null
  #seenVersion = 0

  constructor(options: SqliteQueueOptions) {
    checkNames('sqliteQueue', options, ['file', 'timeoutMs', 'pollMs', 'cacheKiB'])
    const { file, timeoutMs = 5_000, pollMs = 2, cacheKiB = 16_384 } = options
    checkFile(file)
    checkInteger('timeoutMs', timeoutMs, 10, 60_000)
    checkInteger('pollMs', pollMs, 1, 60_000)
    checkInteger('cacheKiB', cacheKiB, 64, 16 * 1024 ** 2)
    this.#pollMs = pollMs
    this.#file = openQueueFile(file, this.#lifetime, cacheKiB, timeoutMs)
    this.#groups = new GroupCommit(this.#file, { groupCallsMax, timeoutMs, committed: (group) => this.#wakeFor(group) })
    this.#version = this.#file.database.prepare('pragma data_version')
    this.store = new QueueStore(this.#file)
  }

  get closed(): boolean {
    return this.#lifetime.isClosed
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
    return this.#lifetime.close(async () => {
      for (const wake of this.#watchers.keys()) wake()
      this.#file.close()
    })
  }

  /** Runs a step in the next group. `durable`: it resolves when it is on disk, and wakes those who wait for what it touches. */
  step<T>(durable: boolean, run: () => T, touches: WakeScope = durable ? 'all' : 'none'): Promise<T> {
    return this.#groups.call(run, durable, touches)
  }

  /** Reads what is committed. */
  read<T>(run: () => T): T {
    return this.#file.read(run)
  }

  /** Calls back when something may have happened there, or the engine is closed; returns the way to stop. */
  watch(wake: () => void, watchKey: string): () => void {
    this.#watchers.set(wake, watchKey)
    this.#stopPolling ??= this.#lifetime.every(this.#pollMs, 'busy', () => this.#poll())
    return () => {
      this.#watchers.delete(wake)
      if (this.#watchers.size > 0) return
      this.#stopPolling?.()
      this.#stopPolling = null
    }
  }

  #poll(): void {
    try {
      const { data_version: version } = this.#version.get() as { data_version: number }
      if (version === this.#seenVersion) return
      this.#seenVersion = version
    } catch {
      // Another process holds the file for a moment; next time.
      return
    }
    for (const wake of this.#watchers.keys()) wake()
  }

  /** Who is woken looks at its partition, which costs more than the append of a message: only those that it concerns. */
  #wakeFor(group: readonly { readonly note: WakeScope }[]): void {
    const watchKeys = new Set<string>()
    let all = false
    for (const { note: touches } of group) {
      if (touches === 'all') all = true
      else if (touches !== 'none') for (const watchKey of touches) watchKeys.add(watchKey)
    }
    for (const [wake, watchKey] of this.#watchers) if (all || watchKeys.has(watchKey)) wake()
  }
}
