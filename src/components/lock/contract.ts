/**
 * The interface that a lock engine implements. For each key, the engine stores the holders, the waiters and the last
 * fencing token.
 *
 * All kinds of lock share one model: a key has a *limit*, and each holder takes some *permits* of that limit. A mutex
 * or a writer takes all permits, a reader takes one, and a semaphore takes as many as the caller requests. To *serve* a
 * waiter is to grant it the lock. Invariants on every engine:
 *
 * - The permits of the live holders never exceed the limit. A holder is live until it is released or its lease has
 *   expired on the engine's clock.
 * - Waiters are served in order of arrival. No call overtakes an earlier live waiter, even if enough permits are free
 *   for that call. A waiter is skipped immediately if its client is not listening or its deadline has passed.
 * - Every call to `acquire`, `release` or `break` makes the engine serve the waiters for which enough permits are free.
 *   Each of these waiters is woken by a notification that goes only to its own client.
 * - The tokens of a key strictly increase. The next token is max(last + 1, tokenFloor + 1, microseconds since 1970 on
 *   the engine's clock), so tokens increase even after the engine has lost its data.
 * - Every call is idempotent by `id`, which identifies one acquisition. A repeated call changes nothing and returns the
 *   current state.
 * - No call waits indefinitely, and no error contains a password.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'

/** The number of permits of a read-write lock. An exclusive holder takes all permits, and a shared holder takes one. */
export const readWriteLimit = 1_048_576
export const semaphoreLimitMax = 1_000_000
/** Tokens are based on the microseconds since 1970, which reach 2^52 in the year 2112. */
export const tokenFloorMax = 2 ** 52
export const lockKeyBytesMax = 512
export const ttlMsMin = 50
export const ttlMsMax = 86_400_000
export const waitMsMax = 86_400_000

export interface LockRequest {
  readonly key: string
  /** Identifies this acquisition. Consists of the name of the engine's client, a slash and a number. */
  readonly id: string
  readonly permits: number
  readonly limit: number
  /** How long the lease lasts unless it is extended. */
  readonly ttlMs: number
  /** How long to wait in the lock's queue. With 0, the request is never queued. */
  readonly waitMs: number
  /** The granted fencing token must be higher than this value. */
  readonly tokenFloor: number
}

/**
 * The result of a request to acquire a lock. `tokenBefore` is the key's last token before the call took effect, so any
 * grant with a higher token happened after the call was sent.
 */
export type LockAnswer =
  | { readonly state: 'granted'; readonly token: number; readonly remainingMs: number }
  /**
   * The request is waiting in the lock's queue. `endsInMs` is the time until the earliest blocking lease expires,
   * unless that lease is extended.
   */
  | {
      readonly state: 'queued'
      readonly endsInMs: number
      readonly tokenBefore: number
      /** True if no notification will report the grant. */
      readonly mustPoll?: boolean
    }
  /** The lock is not free, and the request was not queued. */
  | { readonly state: 'refused'; readonly endsInMs: number; readonly tokenBefore: number }
  /** The key's queue is full: it already has `waitersMax` waiters. */
  | { readonly state: 'full' }
  /** The key is already in use with a different limit. */
  | { readonly state: 'limit-differs'; readonly limit: number }

export interface LockEnd {
  /** True if the call had an effect, because the lease or the waiter still existed. */
  readonly held: boolean
  /**
   * The key's last token before the call. Null if the key has no waiters, which alone need it, or if the engine cannot
   * guarantee it.
   */
  readonly tokenBefore: number | null
}

/** The notifications that a lock engine sends to its client. */
export interface LockEvents {
  granted(id: string, token: number): void
  /** Called when an operator has broken the lease. */
  broken(id: string): void
  /** Called when notifications may have been lost. Every waiter must then repeat its request. */
  gap(): void
}

export interface LockHolder {
  readonly id: string
  readonly token: number
  readonly permits: number
  readonly remainingMs: number
}

export interface LockStatus {
  readonly key: string
  readonly limit: number
  readonly lastToken: number
  readonly holders: readonly LockHolder[]
  readonly waiting: number
}

export interface LockEngine {
  /** The name of the engine: 'memory', 'sqlite', 'redis', 'postgres' or 'etcd'. */
  readonly engine: string
  /**
   * Identifies this client among all clients of the engine. Consists of the host, the process id and a random part, and
   * contains no slash.
   */
  readonly client: string
  /**
   * True if the engine calls `gap` whenever notifications may have been lost. If false, every waiter repeats its
   * request once per lease period.
   */
  readonly tellsGaps: boolean
  /** Registers the receiver of notifications. Call this method once, before any other call. */
  listen(events: LockEvents): void
  /**
   * Grants, queues or refuses a request. If the `id` already holds the lock or waits for it, returns the current state
   * of that acquisition.
   */
  acquire(request: LockRequest): Promise<LockAnswer>
  /** Makes the lease expire `ttlMs` from now. In the result, `held` is false if the lease has already ended. */
  extend(key: string, id: string, token: number, ttlMs: number): Promise<LockEnd>
  /** Releases a lease, or removes a waiter from the queue. */
  release(key: string, id: string): Promise<LockEnd>
  /**
   * Returns up to `max` keys that have holders or waiters. With `scan`, an engine that maintains an index of these keys
   * bypasses the index.
   */
  list(max: number, scan?: boolean): Promise<LockStatus[]>
  /** Returns the status of one key, or null if the lock is free. Required if `list` can miss a locked key. */
  status?(key: string): Promise<LockStatus | null>
  /** Revokes and notifies all holders, or only the holder `id`, and serves the waiters. Returns the number of broken leases. */
  break(key: string, id?: string): Promise<number>
  /** Closes the client. Leases that the client still holds are left to expire. */
  close(): Promise<void>
}

/** An object that carries fencing tokens: a lease, or `{ tokens: new Map([[key, token]]) }`. */
export interface Fenceable {
  readonly tokens: ReadonlyMap<string, number>
}

/** Creates the error for a fenced transaction whose COMMIT got no response from the database server. */
export const commitUnknownError = (server: string, cause: unknown): HeadraceError =>
  new HeadraceError(
    'transaction-unknown',
    `The connection to ${server} was lost at the COMMIT of a fenced transaction: ${errorMessage(cause)}. To find out whether the transaction committed, read the data that it wrote.`,
    { cause },
  )

/** Thrown when a write uses a fencing token that is older than one that the database has seen. Nothing was written. */
export class FencedError extends HeadraceError {
  /** The lock key whose fencing token is too old. */
  readonly key: string
  readonly token: number
  /**
   * The highest token that the database has seen. Pass it as `tokenFloor` if the lock engine has lost its data and its
   * clock was set back.
   */
  readonly highest: number | undefined

  constructor(key: string, token: number, highest?: number) {
    const seen = highest === undefined ? 'a newer token' : String(highest)
    super(
      'fenced',
      `The token ${token} of the lock ${JSON.stringify(key)} is too old: the database has seen ${seen}. Another owner has taken over. Stop writing, take the lock again and start over.`,
      {
        details: { key, token, ...(highest === undefined ? {} : { highest }) },
      },
    )
    this.key = key
    this.token = token
    this.highest = highest
  }
}
