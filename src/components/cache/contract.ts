/**
 * The interfaces that the cache requires from a shared store (L2) and from the bus between processes.
 *
 * Every key has a *version floor*: the lowest version that a cached value of the key may have. A floor never decreases.
 * A *lease* is the right to load a key's value. A store keeps the value, version, floor and lease of a key together, so
 * that they can only be lost together. A loader that has lost its lease cannot store its value, and a value below the
 * floor is never a hit.
 *
 * The cache sets a timeout on every call, and ignores late responses. A driver must reject a call immediately if it has
 * no connection, and must retain nothing of a call whose caller has stopped waiting.
 */

/** A cached value in the shared store. The cache encodes the bytes, and the store treats them as opaque. */
export interface StoredEntry {
  readonly version: number
  readonly body: Uint8Array
  /** How long the value remains fresh from now, in milliseconds. Negative if the value is stale. */
  readonly freshMs: number
}

export interface StoreRead {
  /** The stored value, even if it is stale or below the version floor. Null if the key has no value. */
  readonly entry: StoredEntry | null
  readonly floor: number
  /** How long ago the version floor rose above the stored value's version, in milliseconds. 0 if the value is not below the floor. */
  readonly belowMs: number
}

export const emptyRead: StoreRead = Object.freeze({ entry: null, floor: 0, belowMs: 0 })

export const floorKeepMsDefault = 600_000

export interface LeaseRequest {
  readonly key: string
  /** The version floor that the caller knows. The store adopts this floor if it is higher than the stored floor. */
  readonly floor: number
  /** The lowest version that the caller accepts. Does not change the key's version floor. */
  readonly minVersion: number
  /** How long the lease lasts unless it is extended, in milliseconds. */
  readonly leaseMs: number
  /** If true, the lease is acquired even if the stored value is a hit. Used to refresh a value before it expires. */
  readonly refresh: boolean
  /** How long a version floor is retained after it was last raised, in milliseconds. Default: `floorKeepMsDefault`. */
  readonly floorKeepMs?: number
  /**
   * How long the stored value may be served after it becomes stale, in milliseconds. Needed by a store that must
   * specify an expiry on every write.
   */
  readonly staleKeepMs?: number
}

export type LeaseAnswer =
  /** Another caller has stored a value for the key in the meantime. */
  | { readonly state: 'hit'; readonly read: StoreRead }
  /** The caller has the lease. It loads the value, and stores it by calling `fill` with `token`. */
  | { readonly state: 'leased'; readonly token: string; readonly read: StoreRead }
  /**
   * Another caller is loading the value. `filled` resolves when that caller has stored the value or given up, or after
   * `forMs`. It never rejects.
   */
  | { readonly state: 'wait'; readonly read: StoreRead; readonly filled: (forMs: number, signal?: AbortSignal) => Promise<void> }

export interface FillRequest {
  readonly key: string
  /** The token of the lease. Null if the caller sets the value directly, which ends any existing lease. */
  readonly token: string | null
  /** The version of the value. If null, the value gets the key's current version floor as its version. */
  readonly version: number | null
  /** If true, also raises the key's version floor to `version`, because the value being set is the newest one. */
  readonly raise: boolean
  /**
   * True if the value that was cached when this load acquired its lease had been invalidated through a tag or through
   * its namespace. The newly loaded value may then replace that value, even with a lower version.
   */
  readonly replaces?: boolean
  readonly body: Uint8Array
  readonly freshMs: number
  /** How long the store retains the value, in milliseconds. At least `freshMs`. */
  readonly keepMs: number
  /** How long a version floor is retained after it was last raised, in milliseconds. Default: `floorKeepMsDefault`. */
  readonly floorKeepMs?: number
  /**
   * The value is not written to the shared store if more than this many milliseconds have passed since the write was
   * requested. By then the caller has stopped waiting, and the store may hold a newer value. Default: no limit.
   */
  readonly withinMs?: number
}

/**
 * The result of storing a value. `superseded` means that the load lease was lost or revoked by an invalidation, or that
 * the write arrived too late.
 */
export type FillAnswer = 'stored' | 'below-floor' | 'superseded' | 'too-large'

/**
 * An invalidation of a key or a tag. With a version, it raises the version floor. Without a version, it drops the value
 * and prevents loads in flight from storing their results.
 */
export interface Change {
  readonly kind: 'key' | 'tag'
  readonly name: string
  readonly version: number | null
}

/**
 * The invalidation state of a tag. Its `stamp` changes whenever the tag is invalidated without a version. A tagged
 * entry is a hit only if the tag's `stamp` has not changed since the entry was loaded, and the entry's version is at
 * least `floor`.
 */
export interface TagMark {
  readonly stamp: string
  readonly floor: number
  /** How long ago the tag was last invalidated, in milliseconds. */
  readonly changedMs: number
}

export interface CacheStore {
  /** The name of the store in messages and metrics. Must not contain a password. */
  readonly name: string
  readonly engine: string
  /** True if the store notifies callers that wait for a load. False if those callers poll the store. */
  readonly push: boolean
  /** The size of the largest value that the store accepts, in bytes. */
  readonly bodyBytesMax: number
  /** Reads one key. Returns `emptyRead` if the key does not exist. */
  read(key: string): Promise<StoreRead>
  /** Requests the lease of a key. */
  lease(request: LeaseRequest): Promise<LeaseAnswer>
  /** Extends the lease. Returns false if the lease has been lost. */
  extend(key: string, token: string, leaseMs: number): Promise<boolean>
  /** Stores a value and wakes the callers that wait for it, unless the value is below the floor or the lease was lost. */
  fill(request: FillRequest): Promise<FillAnswer>
  /** Releases the lease without storing a value, and wakes the callers that wait for the value. */
  release(key: string, token: string): Promise<void>
  /** Applies invalidations, and resolves when all of them have taken effect. An invalidation with a version is idempotent. */
  change(changes: readonly Change[], floorKeepMs: number): Promise<void>
  /** Returns the state of a tag. An unknown tag is initialized with `stamp`. */
  mark(tag: string, stamp: string): Promise<TagMark>
  /** Stores a short text under a name, unless that name already has a text. Returns the text that is stored afterwards. */
  claim(name: string, text: string): Promise<string>
  close(): Promise<void>
}

export interface BusMessage {
  readonly namespace: string
  readonly changes: readonly Change[]
}

/**
 * The bus that carries invalidations between nodes. Each node holds a lease, called its *trust*, during which it may
 * rely on its cached values. While a node holds this lease, it has received every message whose `publish` has resolved.
 * To guarantee this, a publisher waits until each such node has applied the message, or until that node's lease has
 * expired (leases as in Gray and Cheriton, 1989).
 */
export interface CacheBus {
  readonly name: string
  /** The longest time that a dead or paused node can delay a publisher, in milliseconds. */
  readonly trustMs: number
  /** Joins the bus, and keeps retrying if that fails. The promise reports the result of the first attempt. */
  join(listener: BusListener): Promise<void>
  /**
   * Returns the time, on the clock of `performance.now()`, until which this node is guaranteed to miss no invalidation.
   * Returns 0 while disconnected. The time moves earlier if the machine is suspended.
   */
  trustedUntil(): number
  /**
   * Publishes invalidations. Resolves when no other node relies on a cached value that predates them. Rejects if the
   * messages may not have been delivered.
   */
  publish(messages: readonly BusMessage[]): Promise<void>
  close(): Promise<void>
}

export interface BusListener {
  /**
   * True if a node must not miss any invalidation while it has trust. The bus may lose track of which nodes have trust.
   * Only if `strict` is true does `publish` then also wait until their trust has expired.
   */
  readonly strict?: boolean
  /** Applies a message from another node. The message must have taken full effect when this method returns. */
  apply(message: BusMessage): void
  /** Called when the node loses contact with the bus. From then on, the node may miss messages. */
  lost(reason: string): void
  /** Called when the node connects or reconnects to the bus. `missed` is true if the node may have missed messages. */
  regained(missed: boolean): void
}
