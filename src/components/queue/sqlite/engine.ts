/**
 * A message queue in a SQLite file, shared by the processes of one machine. The file must not be on a network file
 * system.
 *
 * The engine uses group commit. Each write is a *step*, and several steps share one transaction, the *commit group*. A
 * commit group that stores messages uses `synchronous=FULL`. A commit group that only records progress (leases,
 * acknowledgements) uses NORMAL, because losing that progress in a power failure only causes messages to be
 * redelivered.
 *
 * The engine runs on the caller's thread. A worker thread would free the event loop during the fsync (about 0.2 ms per
 * commit group). But every batch would need a round trip to the worker, which costs as much as the batch itself.
 *
 * While a caller is waiting, the engine polls `pragma data_version` every `pollMs` to detect messages from other
 * processes. Messages from this process are detected immediately.
 */
import type { StatementSync } from 'node:sqlite'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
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
import { checkFile, fileLocation } from '../../../connections/sqlite/file.ts'
import { GroupCommit } from '../../../connections/sqlite/group-commit.ts'
import type { SqliteWriter } from '../../../connections/sqlite/writer.ts'
import { openQueueFile } from './file.ts'
import type { LeaseHost, WakeScope } from './lease.ts'
import { QueueStore } from './store.ts'
import { SqliteTopic } from './topic.ts'

export interface SqliteQueueOptions {
  /**
   * The path of the SQLite file. A missing file is created, but its directory must exist. Use a file that contains
   * nothing but the queue.
   */
  readonly file: string
  /**
   * The timeout for one call, in milliseconds. A call retries for this long while other processes are writing to the
   * file. Default: 5000.
   */
  readonly timeoutMs?: number | undefined
  /** The interval at which a waiting consumer polls for messages from other processes, in milliseconds. Default: 2. */
  readonly pollMs?: number | undefined
  /** The size of SQLite's page cache, in KiB. Default: 16384. */
  readonly cacheKiB?: number | undefined
}

export const sqliteQueueCapabilities: QueueCapabilities = Object.freeze({
  expires: true,
  dedupes: true,
  exactBounds: true,
  remembersTopics: true,
  pauses: true,
})

const groupCallsMax = 4_096

/**
 * Creates a message queue engine that stores its messages in a SQLite file.
 *
 * ```ts
 * const queue = createQueue({ engine: sqliteQueue({ file: './data/queue.sqlite' }) })
 * await queue.declare('orders')
 * await queue.producer.publish('orders', { sku: 'tea' })
 * ```
 */
export function sqliteQueue(options: SqliteQueueOptions): QueueEngine {
  return new SqliteQueueEngine(options)
}

class SqliteQueueEngine implements QueueEngine, LeaseHost {
  readonly engine = 'sqlite'
  readonly capabilities = sqliteQueueCapabilities
  readonly location: string
  readonly store: QueueStore
  readonly #file: SqliteWriter
  readonly #groups: GroupCommit<WakeScope>
  readonly #pollMs: number
  readonly #version: StatementSync
  /** Maps the callback of each waiting caller to the key of the partition or status that the caller watches. */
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
    this.location = fileLocation(file)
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

  /** If `durable` is true, resolves only when the write is on disk. `touches` selects the watchers that the commit wakes. */
  step<T>(durable: boolean, run: () => T, touches: WakeScope = durable ? 'all' : 'none'): Promise<T> {
    return this.#groups.call(run, durable, touches)
  }

  /** Runs a read that sees only committed data. */
  read<T>(run: () => T): T {
    return this.#file.read(run)
  }

  /** Calls `wake` when the data for `watchKey` may have changed, or the engine closes. Returns a function that unwatches. */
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
      // Another process has briefly locked the file. The next poll retries.
      return
    }
    for (const wake of this.#watchers.keys()) wake()
  }

  /** Wakes only the affected watchers, because a woken watcher's query costs more than appending a message. */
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
