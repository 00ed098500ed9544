/**
 * The state of one lock on etcd (its holders, its waiters and its last token), and the rules that change the state.
 * etcd stores the state as one value, which a client replaces by compare-and-set.
 *
 * etcd has no clock that a client can read. So for each holder and waiter, the value stores the time that *remained*
 * until its expiry when the value was written. Each client counts that time down on its own monotonic clock, starting
 * when it read the value. The expiry that a client computes (`endsAt`) is therefore never earlier than the true expiry.
 * A holder counts from before the write, so it always gives up the lock before others consider it expired. The clocks
 * need not agree, but they must run at the same rate.
 *
 * Each rewrite of the remaining time lengthens it by the age that the value had when the writer read it. To limit this
 * error, each holder and waiter also has an `origin`: its original expiry, which no rewrite changes.
 */
import type { LockAnswer, LockRequest, LockStatus } from '../contract.ts'

/**
 * The maximum number of concurrent holders of one lock. Further requests for a read lock are queued. Together with
 * `waitersMax`, this limit keeps the lock's stored state below etcd's request size limit.
 */
const holdersMax = 10_000

/** The expiry of a lock's holder or waiter, as recorded by the client that first added that holder or waiter to the lock's state. */
export interface Origin {
  /**
   * The etcd lease whose age serves as the clock for the expiry of a lock's holder or waiter. `requestedWallMs` is when
   * that lease was requested, on the wall clock of the client that added the holder or waiter. No guarantee depends on
   * that wall clock.
   */
  readonly lease: bigint
  readonly requestedWallMs: number
  /**
   * An upper bound on when the lock's holder or waiter expires. It is expressed as the age that the etcd lease in
   * `lease` will have at that time.
   */
  readonly endAgeMs: number
}

export interface Entry {
  readonly permits: number
  /** The latest time at which a lock holder's lease expires, or at which a waiter times out, on this process's clock. */
  readonly endsAt: number
  /**
   * A number that changes with each grant of the lock, each lease extension and each request of a waiter. If two reads
   * of a holder or waiter show the same serial number, its expiry has not changed.
   */
  readonly serial: number
  /**
   * When this lock holder or waiter expires, according to the client that first wrote the holder or waiter to etcd.
   * Null if this process has set the expiry itself.
   */
  readonly origin: Origin | null
}

export interface Holder extends Entry {
  readonly token: number
}

export interface Waiter extends Entry {
  readonly ttlMs: number
}

export interface LockState {
  limit: number
  lastToken: number
  lastSerial: number
  /**
   * How many times the lock was broken (forcibly released). A call whose response was lost uses this counter to
   * distinguish its own effect from the effects of other calls.
   */
  breaks: number
  readonly holders: Map<string, Holder>
  /** The waiters, in order of arrival. */
  readonly queue: Map<string, Waiter>
}

/**
 * A notification for the lock acquisition `id`. With a fencing token, the lock was granted. Without a token, an
 * operator has revoked the lease.
 */
export type Push = readonly [id: string, token?: number]

export const freeState = (): LockState => ({ limit: 0, lastToken: 0, lastSerial: 0, breaks: 0, holders: new Map(), queue: new Map() })

const clientOf = (id: string): string => id.slice(0, id.lastIndexOf('/'))

/** Returns the status of a lock, or null if the lock has no holders and no waiters. */
export function statusOf(key: string, { limit, lastToken, holders, queue }: LockState, now: number): LockStatus | null {
  const live = [...holders].filter(([, { endsAt }]) => endsAt > now)
  const waiting = [...queue.values()].filter(({ endsAt }) => endsAt > now).length
  if (live.length === 0 && waiting === 0) return null
  const listed = live.map(([id, { token, permits, endsAt }]) => ({ id, token, permits, remainingMs: endsAt - now }))
  return { key, limit, lastToken, holders: listed, waiting }
}

/**
 * The clients that are known not to be listening for lock notifications. Each client maps to the value that the lock's
 * change counter (`lastSerial`) had when this was detected.
 */
export type DeadClients = Map<string, number>

/**
 * Removes a client from `dead`, the clients known not to be listening for lock notifications. A client is removed if it
 * has sent a lock request since it was added, or if etcd has lost data since then.
 */
export function removeRevivedClients(dead: DeadClients, { queue, lastSerial }: LockState): void {
  if (dead.size === 0) return
  for (const [client, foundAt] of dead) if (lastSerial < foundAt) dead.delete(client)
  for (const [id, { serial }] of queue) if (serial > (dead.get(clientOf(id)) ?? serial)) dead.delete(clientOf(id))
}

export interface ChangeContext {
  readonly now: number
  /** The wall clock time, in microseconds since 1970. */
  readonly wallUs: number
  readonly dead: DeadClients
  /** The maximum number of clients that one etcd transaction can notify. */
  readonly clientsMax: number
}

/**
 * The effect of one or more calls on the state of a lock. The change is valid only if it is written to etcd and all the
 * clients that it notifies (`clients`) are listening for notifications.
 */
export class StateChange {
  readonly state: LockState
  /**
   * The notifications that this change of the lock's state sends, by client. The change is valid only if all of these
   * clients are listening for notifications.
   */
  readonly clients = new Map<string, Push[]>()
  /** True if the lock's new state must be written to etcd before the lock operations can return their results. */
  mustWrite = false
  /**
   * True if more waiters could be granted the lock, but this change of the lock's state already notifies the maximum
   * number of clients for one etcd transaction (`clientsMax`).
   */
  isUnfinished = false
  readonly #context: ChangeContext
  #usedPermits = 0
  /**
   * True if an acquisition is postponed until this client listens for notifications. Later acquisitions must not
   * overtake the postponed one.
   */
  #hasPostponedAcquire = false

  constructor(before: LockState, context: ChangeContext) {
    const live = <E extends Entry>(entries: Map<string, E>): Map<string, E> =>
      new Map([...entries].filter(([, { endsAt }]) => endsAt > context.now))
    this.state = { ...before, holders: live(before.holders), queue: live(before.queue) }
    this.#context = context
    for (const { permits } of this.state.holders.values()) this.#usedPermits += permits
  }

  /**
   * Applies a request to acquire the lock. Returns null if the request would have to queue but may not queue yet,
   * because its client is not listening for notifications.
   */
  acquire({ id, permits, limit, ttlMs, waitMs, tokenFloor }: LockRequest, waitersMax: number, mayQueue: boolean): LockAnswer | null {
    const { state } = this
    const { now } = this.#context
    const tokenBefore = state.lastToken
    state.lastToken = Math.max(state.lastToken, tokenFloor)
    this.serveWaiters()
    const holder = state.holders.get(id)
    if (holder !== undefined) {
      // The caller already holds the lock, but it is unknown how much of its lease remains. So extend the lease, to make sure
      // that it lasts for the `remainingMs` in the response.
      state.holders.set(id, { ...holder, endsAt: Math.max(holder.endsAt, now + ttlMs), serial: this.#nextSerial(), origin: null })
      return { state: 'granted', token: holder.token, remainingMs: ttlMs }
    }
    const waiter = state.queue.get(id)
    if (waiter === undefined) {
      if (state.holders.size === 0 && state.queue.size === 0) state.limit = limit
      if (state.limit !== limit) return { state: 'limit-differs', limit: state.limit }
      if (state.queue.size === 0 && !this.#hasPostponedAcquire && this.#fits(permits))
        return { state: 'granted', token: this.#grant(id, permits, ttlMs), remainingMs: ttlMs }
      if (waitMs === 0) return { state: 'refused', endsInMs: this.#endsInMs(), tokenBefore }
      if (state.queue.size >= waitersMax) return { state: 'full' }
    }
    this.#hasPostponedAcquire ||= !mayQueue
    if (this.#hasPostponedAcquire) return null
    // Write the lock waiter to etcd even if it is already queued, for two reasons:
    //
    // - The waiter measures its lease from the time of this call, so it must not be granted the lock based on an earlier state.
    //   If another client is about to write such a grant, this write makes that client's compare-and-set fail.
    // - Another client may consider the waiter dead, because the etcd key on which the waiter receives notifications was missing.
    //   The write gives the waiter a new serial number, which shows that it is alive.
    state.queue.set(id, { ...(waiter ?? { permits, ttlMs, endsAt: now + waitMs, origin: null }), serial: this.#nextSerial() })
    return { state: 'queued', endsInMs: this.#endsInMs(), tokenBefore }
  }

  extend(id: string, token: number, ttlMs: number): boolean {
    const holder = this.state.holders.get(id)
    if (holder?.token !== token) return false
    this.state.holders.set(id, { ...holder, endsAt: this.#context.now + ttlMs, serial: this.#nextSerial(), origin: null })
    return true
  }

  release(id: string): boolean {
    const wasThere = this.state.queue.delete(id) || this.#removeHolder(id)
    this.mustWrite ||= wasThere
    this.serveWaiters()
    return wasThere
  }

  break(ids: readonly string[]): void {
    const broken = ids.filter((id) => this.#removeHolder(id))
    if (broken.length > 0) this.state.breaks += 1
    this.serveWaiters()
    // A holder that is not notified learns that its lease was broken when it next tries to extend the lease.
    for (const id of broken) if (!this.#context.dead.has(clientOf(id))) this.#pushesFor(id)?.push([id])
  }

  /** Grants the lock to the waiters in order, as long as enough permits are free for the first waiter. */
  serveWaiters(): void {
    const { queue, limit } = this.state
    for (const [id, { permits, ttlMs }] of queue) {
      if (this.#context.dead.has(clientOf(id))) {
        queue.delete(id)
        this.mustWrite = true
        continue
      }
      if (!this.#fits(permits)) {
        // If some permits are free, check that the first waiter's client is alive. A dead waiter would block later waiters that
        // need fewer permits.
        if (this.#usedPermits < limit) this.#pushesFor(id)
        return
      }
      const pushes = this.#pushesFor(id)
      if (pushes === null) {
        this.isUnfinished = true
        return
      }
      queue.delete(id)
      pushes.push([id, this.#grant(id, permits, ttlMs)])
    }
  }

  #fits(permits: number): boolean {
    return this.#usedPermits + permits <= this.state.limit && this.state.holders.size < holdersMax
  }

  #grant(id: string, permits: number, ttlMs: number): number {
    const token = Math.max(this.state.lastToken + 1, this.#context.wallUs)
    this.state.lastToken = token
    this.state.holders.set(id, { permits, token, endsAt: this.#context.now + ttlMs, serial: this.#nextSerial(), origin: null })
    this.#usedPermits += permits
    return token
  }

  #removeHolder(id: string): boolean {
    const holder = this.state.holders.get(id)
    if (holder === undefined) return false
    this.state.holders.delete(id)
    this.#usedPermits -= holder.permits
    this.mustWrite = true
    return true
  }

  #nextSerial(): number {
    this.mustWrite = true
    this.state.lastSerial += 1
    return this.state.lastSerial
  }

  /**
   * Returns the notifications to send to the client that made the lock request `id`. One change of the lock's state may
   * notify at most `clientsMax` clients. Returns null if this client would exceed that limit.
   */
  #pushesFor(id: string): Push[] | null {
    const client = clientOf(id)
    if (!this.clients.has(client) && this.clients.size < this.#context.clientsMax) this.clients.set(client, [])
    return this.clients.get(client) ?? null
  }

  #endsInMs(): number {
    let earliest = Number.POSITIVE_INFINITY
    for (const { endsAt } of this.state.holders.values()) earliest = Math.min(earliest, endsAt)
    return this.state.holders.size === 0 ? 0 : leftMs(earliest, this.#context.now)
  }
}

/** Returns the milliseconds until `endsAt`, rounded up. The small tolerance prevents a floating-point error from adding a millisecond. */
export const leftMs = (endsAt: number, now: number): number => Math.ceil(endsAt - now - 1e-3)
