/**
 * The state of one lock on etcd (its holders, its waiters and its last token), and the rules that change the state.
 * etcd stores the state as one value, which a client replaces by compare-and-set. An *entry* is a holder or a waiter. A
 * client is *dead* if it is known not to be listening for notifications.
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

/** Further readers are queued. Together with `waitersMax`, this keeps the state below etcd's request size limit. */
const holdersMax = 10_000

/** The expiry of an entry, as recorded by the client that first added the entry. */
export interface Origin {
  /**
   * The etcd lease whose age serves as the clock. `requestedWallMs` is when that lease was requested, on the wall clock
   * of the client that added the entry. No guarantee depends on that wall clock.
   */
  readonly lease: bigint
  readonly requestedWallMs: number
  /** An upper bound on the age that `lease` will have when the entry expires. */
  readonly endAgeMs: number
}

export interface Entry {
  readonly permits: number
  /** The latest time at which the entry expires, on this process's clock. */
  readonly endsAt: number
  /** Changes with each grant, extension and request of a waiter. As long as it is unchanged, so is the entry's expiry. */
  readonly serial: number
  /** Null if this process has set the expiry itself. */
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
  /** How many times the lock was broken. A call whose response was lost uses this counter to recognise its own effect. */
  breaks: number
  readonly holders: Map<string, Holder>
  /** The waiters, in order of arrival. */
  readonly queue: Map<string, Waiter>
}

/** A notification. With a token, the lock was granted. Without a token, an operator has broken the lease. */
export type Push = readonly [id: string, token?: number]

export const freeState = (): LockState => ({ limit: 0, lastToken: 0, lastSerial: 0, breaks: 0, holders: new Map(), queue: new Map() })

const clientOf = (id: string): string => id.slice(0, id.lastIndexOf('/'))

/** Returns null if the lock has no holders and no waiters. */
export function statusOf(key: string, { limit, lastToken, holders, queue }: LockState, now: number): LockStatus | null {
  const live = [...holders].filter(([, { endsAt }]) => endsAt > now)
  const waiting = [...queue.values()].filter(({ endsAt }) => endsAt > now).length
  if (live.length === 0 && waiting === 0) return null
  const listed = live.map(([id, { token, permits, endsAt }]) => ({ id, token, permits, remainingMs: endsAt - now }))
  return { key, limit, lastToken, holders: listed, waiting }
}

/** Maps each dead client to the `lastSerial` at which its death was detected. */
export type DeadClients = Map<string, number>

/** A client is alive again if it has sent a request since it was found dead, or if etcd has lost data since then. */
export function removeRevivedClients(dead: DeadClients, { queue, lastSerial }: LockState): void {
  if (dead.size === 0) return
  for (const [client, foundAt] of dead) if (lastSerial < foundAt) dead.delete(client)
  for (const [id, { serial }] of queue) if (serial > (dead.get(clientOf(id)) ?? serial)) dead.delete(clientOf(id))
}

export interface ChangeContext {
  readonly now: number
  readonly wallUs: number
  readonly dead: DeadClients
  /** The maximum number of clients that one etcd transaction can notify. */
  readonly clientsMax: number
}

/** The effect of one or more calls on a lock. It is valid only if it is written to etcd and no client in `clients` is dead. */
export class StateChange {
  readonly state: LockState
  /** The notifications to send, by client. */
  readonly clients = new Map<string, Push[]>()
  /** True if the new state must be written before the calls can return their results. */
  mustWrite = false
  /** True if more waiters could be served, but this change already notifies `clientsMax` clients. */
  isUnfinished = false
  readonly #context: ChangeContext
  #usedPermits = 0
  /** True if an acquisition is postponed until this client listens. Later acquisitions must not overtake it. */
  #hasPostponedAcquire = false

  constructor(before: LockState, context: ChangeContext) {
    const live = <E extends Entry>(entries: Map<string, E>): Map<string, E> =>
      new Map([...entries].filter(([, { endsAt }]) => endsAt > context.now))
    this.state = { ...before, holders: live(before.holders), queue: live(before.queue) }
    this.#context = context
    for (const { permits } of this.state.holders.values()) this.#usedPermits += permits
  }

  /** Returns null if the request would have to queue but may not yet, because its client is not listening. */
  acquire({ id, permits, limit, ttlMs, waitMs, tokenFloor }: LockRequest, waitersMax: number, mayQueue: boolean): LockAnswer | null {
    const { state } = this
    const { now } = this.#context
    const tokenBefore = state.lastToken
    state.lastToken = Math.max(state.lastToken, tokenFloor)
    this.serveWaiters()
    const holder = state.holders.get(id)
    if (holder !== undefined) {
      // It is unknown how much of the caller's lease remains. So extend it, to cover the `remainingMs` in the response.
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
    // Write the waiter even if it is already queued, for two reasons:
    // - The waiter measures its lease from the time of this call, so it must not be granted the lock based on an
    //   earlier state. If another client is about to write such a grant, this write makes that client's compare-and-set
    //   fail.
    // - Another client may consider the waiter dead, because its inbox was missing. The write gives the waiter a new
    //   serial number, which shows that it is alive.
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

  /** Returns the notifications for the client of `id`, or null if that client would exceed `clientsMax`. */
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

/** The small tolerance prevents a floating-point error from adding a millisecond. */
export const leftMs = (endsAt: number, now: number): number => Math.ceil(endsAt - now - 1e-3)
