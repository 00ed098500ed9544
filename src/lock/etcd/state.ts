/**
 * The state of one key: who holds it, who waits, its last token; and the rules that change it.
 * etcd keeps it as one value, which a client replaces by compare-and-set.
 *
 * etcd has no clock that a client can read. So the value has the time that was *left* when
 * it was written, and each client counts that down on its own monotonic clock, from the
 * moment at which it read the value. `endsAt` is therefore never earlier than the true end,
 * and a holder, which counts from before the write, always gives up first. Clocks need not
 * agree; they must only run alike. Each client that writes what is left adds the age that the
 * value had when it read it, so an entry also keeps its `origin`, which no rewrite changes.
 */
import type { LockAnswer, LockRequest, LockStatus } from '../contract.ts'

/** Holders of one key at once; further readers queue. With `waitersMax` it keeps a value below etcd's limit of a request. */
const holdersMax = 10_000

/** The end of an entry as its first writer knew it. */
export interface Origin {
  /** A lease of etcd, and when it was asked for on the wall clock of that writer. No promise rests on that clock. */
  readonly lease: bigint
  readonly requestedWallMs: number
  /** The entry is over, at the latest, when the lease is so old. */
  readonly endAgeMs: number
}

export interface Entry {
  readonly permits: number
  /** When the lease, or the wait, is over at the latest, on the clock of this process. */
  readonly endsAt: number
  /** Another one for each grant, extension and call of a waiter: an entry with the same serial has the same end. */
  readonly serial: number
  /** Null when this process has set the end. */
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
  /** How often holders were broken. By it, a call whose answer was lost tells its own doing from that of others. */
  breaks: number
  readonly holders: Map<string, Holder>
  /** In order of arrival. */
  readonly queue: Map<string, Waiter>
}

/** An id and its token; without a token, its lease was broken. */
export type Push = readonly [id: string, token?: number]

export const freeState = (): LockState => ({ limit: 0, lastToken: 0, lastSerial: 0, breaks: 0, holders: new Map(), queue: new Map() })

const clientOf = (id: string): string => id.slice(0, id.lastIndexOf('/'))

/** Null when nobody holds the key or waits for it. */
export function statusOf(key: string, { limit, lastToken, holders, queue }: LockState, now: number): LockStatus | null {
  const live = [...holders].filter(([, { endsAt }]) => endsAt > now)
  const waiting = [...queue.values()].filter(({ endsAt }) => endsAt > now).length
  if (live.length === 0 && waiting === 0) return null
  const listed = live.map(([id, { token, permits, endsAt }]) => ({ id, token, permits, remainingMs: endsAt - now }))
  return { key, limit, lastToken, holders: listed, waiting }
}

/** Clients that are known not to listen, each with the last serial of the key when that was found. */
export type DeadClients = Map<string, number>

/** Takes those out of `dead` that have asked since, and all when etcd has lost data. */
export function removeRevivedClients(dead: DeadClients, { queue, lastSerial }: LockState): void {
  if (dead.size === 0) return
  for (const [client, foundAt] of dead) if (lastSerial < foundAt) dead.delete(client)
  for (const [id, { serial }] of queue) if (serial > (dead.get(clientOf(id)) ?? serial)) dead.delete(clientOf(id))
}

export interface ChangeContext {
  readonly now: number
  /** Microseconds since 1970. */
  readonly wallUs: number
  readonly dead: DeadClients
  /** Clients that one write can address. */
  readonly clientsMax: number
}

/** What some calls make of a state. It is true only when it is written, and all of its `clients` listen. */
export class StateChange {
  readonly state: LockState
  /** The clients that must listen, each with what it is told. */
  readonly clients = new Map<string, Push[]>()
  /** False when the answers are true without a write. */
  mustWrite = false
  /** Waiters that fit are left, because of `clientsMax`. */
  isUnfinished = false
  readonly #context: ChangeContext
  #usedPermits = 0
  /** An acquisition will queue as soon as this client listens; later ones must not overtake it. */
  #hasPostponedAcquire = false

  constructor(before: LockState, context: ChangeContext) {
    const live = <E extends Entry>(entries: Map<string, E>): Map<string, E> =>
      new Map([...entries].filter(([, { endsAt }]) => endsAt > context.now))
    this.state = { ...before, holders: live(before.holders), queue: live(before.queue) }
    this.#context = context
    for (const { permits } of this.state.holders.values()) this.#usedPermits += permits
  }

  /** Null when it would have to queue, and may not. */
  acquire({ id, permits, limit, ttlMs, waitMs, tokenFloor }: LockRequest, waitersMax: number, mayQueue: boolean): LockAnswer | null {
    const { state } = this
    const { now } = this.#context
    const tokenBefore = state.lastToken
    state.lastToken = Math.max(state.lastToken, tokenFloor)
    this.serveWaiters()
    const holder = state.holders.get(id)
    if (holder !== undefined) {
      // Nobody knows how much of the lease is left at least, so it is made to last for what the answer says.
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
    // A waiter counts its lease from this call. The write voids a grant that another client has worked out earlier,
    // and the serial tells a client that has found the inbox gone that the waiter is back.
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
    // A holder that is not told finds out at its next extension.
    for (const id of broken) if (!this.#context.dead.has(clientOf(id))) this.#pushesFor(id)?.push([id])
  }

  /** Serves the waiters while the first of them fits. */
  serveWaiters(): void {
    const { queue, limit } = this.state
    for (const [id, { permits, ttlMs }] of queue) {
      if (this.#context.dead.has(clientOf(id))) {
        queue.delete(id)
        this.mustWrite = true
        continue
      }
      if (!this.#fits(permits)) {
        // With a part of the limit free, a dead waiter in front would block others that fit.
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

  /** The pushes to the client of this id; null when there is no room for another client. */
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

/** Rounded up, but not for the error of a sum of fractions. */
export const leftMs = (endsAt: number, now: number): number => Math.ceil(endsAt - now - 1e-3)
