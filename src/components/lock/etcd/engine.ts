/**
 * The lock engine for etcd. The rules are in `state-change.ts`, the transactions in `store.ts`, and the notifications in
 * `notifications.ts`. `call-batcher.ts` batches the calls for each key.
 *
 * | etcd key after the prefix | content | when etcd deletes the key |
 * |---|---|---|
 * | `lock/KEY` | the state of a lock (`state-encoding.ts`) | after the lock has been idle for `tokenMemoryMs` (`key-leases.ts`) |
 * | `claim/LENGTH/KEY/CLIENT` | a claim to the next write of a contended lock (`write-queue.ts`) | like an idle lock, unless a client removes the claim first |
 * | `client/CLIENT` | the notification inbox of a client that has waited for a lock | after the client has been unresponsive for `clientTtlMs` |
 */
import {
  type EtcdConnection,
  type EtcdConnectionOptions,
  etcdConnection,
  etcdConnectionOptions,
} from '../../../connections/etcd/connection.ts'
import { checkBounds, checkNames, numberOption } from '../../../std/options/bounds.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import type { LockAnswer, LockEnd, LockEngine, LockEvents, LockRequest, LockStatus } from '../contract.ts'
import { CallBatcher, type BatchedWork } from './call-batcher.ts'
import type { StateChange, LockState } from './state-change.ts'
import { LockStore } from './store.ts'
import { EtcdLockNotifications } from './notifications.ts'

export interface EtcdLocksOptions extends EtcdConnectionOptions {
  /** The maximum number of waiters for one key: 1 to 10000. Default: 1000. */
  readonly waitersMax?: number | undefined
  /** How long the last fencing token of a key is retained after the key's last use, in milliseconds. Default: ten minutes. */
  readonly tokenMemoryMs?: number | undefined
  /** How long a process may be unresponsive before its waiters lose their places in the queue, in milliseconds. Default: 5000. */
  readonly clientTtlMs?: number | undefined
}

const boundTable = {
  waitersMax: numberOption(1_000, 1, 10_000, 'How many callers may wait for one key.'),
  tokenMemoryMs: numberOption(600_000, 1_000, 86_400_000, 'How long the last token of a key is kept.'),
  clientTtlMs: numberOption(5_000, 2_000, 600_000, 'How long a process may be unresponsive before its waiters are skipped.'),
}

type Counts = Pick<LockState, 'lastSerial' | 'breaks'>

/**
 * Creates a lock engine for etcd.
 *
 * ```ts
 * const locks = createLocks(etcdLocks({ url: 'etcd://10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379' }))
 * await locks.using('report', () => sendReport())
 * await locks.close()
 * ```
 */
export function etcdLocks(options: EtcdLocksOptions = {}): LockEngine {
  return new EtcdLockEngine(options)
}

class EtcdLockEngine implements LockEngine {
  readonly engine = 'etcd'
  readonly client = clientName()
  readonly tellsGaps = true
  readonly #lifetime = new Lifetime(() => new HeadraceError('engine-unavailable', 'The connection to etcd is closed.'))
  readonly #connection: EtcdConnection
  readonly #notifications: EtcdLockNotifications
  readonly #store: LockStore
  readonly #waitersMax: number
  readonly #batcher: CallBatcher

  constructor(options: EtcdLocksOptions) {
    checkNames('etcdLocks', options, [...etcdConnectionOptions, ...Object.keys(boundTable)])
    const { waitersMax, tokenMemoryMs, clientTtlMs } = checkBounds(boundTable, options)
    this.#waitersMax = waitersMax
    this.#connection = etcdConnection(options)
    this.#notifications = new EtcdLockNotifications(this.#connection, this.#lifetime, this.client, clientTtlMs)
    this.#store = new LockStore(this.#connection, this.#notifications, this.client, tokenMemoryMs)
    this.#batcher = new CallBatcher(this.#store, this.#notifications)
  }

  listen(events: LockEvents): void {
    this.#notifications.listen(events)
  }

  async acquire(request: LockRequest): Promise<LockAnswer> {
    let result: LockAnswer = { state: 'full' }
    await this.#runBatched('taking a lock', request.key, (change, _, mayQueue) => {
      const found = change.acquire(request, this.#waitersMax, mayQueue)
      if (found !== null) result = found
      return found === null ? 'must-listen' : 'answered'
    })
    return result
  }

  async extend(key: string, id: string, token: number, ttlMs: number): Promise<LockEnd> {
    let result = { held: false, tokenBefore: 0 }
    const committed = await this.#runBatched('extending a lock', key, (change) => {
      result = { tokenBefore: change.state.lastToken, held: change.extend(id, token, ttlMs) }
      return 'answered'
    })
    return withReliableToken(result, committed)
  }

  async release(key: string, id: string): Promise<LockEnd> {
    let result = { held: false, tokenBefore: 0 }
    let lastAttempt: Counts | null = null
    let unconfirmed: Counts | null = null
    const committed = await this.#runBatched('releasing a lock', key, (change, mayBeDone) => {
      const { lastToken, lastSerial, breaks } = change.state
      if (mayBeDone) unconfirmed = lastAttempt ?? unconfirmed
      const wasThere = change.release(id)
      lastAttempt = wasThere ? { lastSerial, breaks } : null
      // If the response to a release was lost, the retry finds no holder. Assume that the first attempt removed the holder,
      // unless the lock was broken or etcd lost data in between.
      const hasEnded = unconfirmed !== null && breaks === unconfirmed.breaks && lastSerial >= unconfirmed.lastSerial
      result = { tokenBefore: lastToken, held: wasThere || hasEnded }
      return 'answered'
    })
    return withReliableToken(result, committed)
  }

  async break(key: string, id?: string): Promise<number> {
    // With a stale cached state, an earlier break could be mistaken for the one that this call performs.
    await this.status(key)
    let lastAttempt = { holders: [] as readonly string[], breaks: 0 }
    let unconfirmed: typeof lastAttempt | null = null
    let broken: readonly string[] | null = null
    await this.#runBatched('breaking a lock', key, (change, mayBeDone) => {
      const { holders, breaks } = change.state
      if (mayBeDone && lastAttempt.holders.length > 0) unconfirmed = lastAttempt
      // An earlier attempt may have broken the lock although its response was lost. Waiters may have acquired the lock
      // as a result, and the retry must not revoke it from them.
      if (unconfirmed !== null && breaks !== unconfirmed.breaks) broken ??= unconfirmed.holders
      lastAttempt = { holders: broken ?? [...holders.keys()].filter((holder) => id === undefined || holder === id), breaks }
      change.break(lastAttempt.holders)
      return 'answered'
    })
    return lastAttempt.holders.length
  }

  list(max: number): Promise<LockStatus[]> {
    return this.#lifetime.call(() => this.#store.list(max))
  }

  status(key: string): Promise<LockStatus | null> {
    return this.#lifetime.call(() => this.#store.status(key))
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      await this.#connection.close()
      await this.#lifetime.settled()
    })
  }

  #runBatched(operation: string, key: string, work: BatchedWork): Promise<StateChange> {
    return this.#lifetime.call(() => this.#batcher.run(operation, key, work))
  }
}

/**
 * `tokenBefore` is unreliable if the call wrote nothing, because another client may have computed a grant before this
 * call, and may still commit that grant afterwards.
 */
const withReliableToken = (result: LockEnd, { mustWrite }: StateChange): LockEnd =>
  mustWrite ? result : { held: result.held, tokenBefore: null }
