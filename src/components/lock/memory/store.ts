/** The state of in-memory locks, which several engines in one process can share. */
import { checkNames } from '../../../std/options/bounds.ts'
import type { LockAnswer, LockEnd, LockEvents, LockRequest, LockStatus } from '../contract.ts'

export interface MemoryLockStoreOptions {
  /** Returns the monotonic time, in milliseconds. Default: `performance.now()`. */
  readonly now?: (() => number) | undefined
  /** Returns the microseconds since 1970, from which fencing tokens are derived. Default: the wall clock. */
  readonly wallUs?: (() => number) | undefined
}

interface Holder {
  readonly permits: number
  readonly token: number
  endsAt: number
}

interface Waiter {
  readonly permits: number
  readonly ttlMs: number
  readonly deadline: number
}

interface State {
  limit: number
  lastToken: number
  usedPermits: number
  /** No lease of this key expires before this time. */
  earliestEndAt: number
  readonly holders: Map<string, Holder>
  /** The waiters, in order of arrival. */
  readonly queue: Map<string, Waiter>
}

/** At this many keys, idle keys are evicted, oldest first. Their tokens still increase, because they come from the clock. */
const idleKeysMax = 100_000

/** Stores the state of all in-memory locks, and the clients that listen for notifications. */
export class MemoryLockStore {
  readonly #now: () => number
  readonly #wallUs: () => number
  readonly #states = new Map<string, State>()
  readonly #clients = new Map<string, LockEvents>()

  constructor(options: MemoryLockStoreOptions = {}) {
    checkNames('MemoryLockStore', options, ['now', 'wallUs'])
    this.#now = options.now ?? (() => performance.now())
    this.#wallUs = options.wallUs ?? strictWallClock()
  }

  join(client: string, events: LockEvents): void {
    this.#clients.set(client, events)
  }

  leave(client: string): void {
    this.#clients.delete(client)
  }

  /** Deletes all locks and waiters. This simulates the restart of an engine that persists nothing. */
  clear(): void {
    this.#states.clear()
  }

  acquire(request: LockRequest, waitersMax: number): LockAnswer {
    const { key, id, permits, limit, ttlMs, waitMs, tokenFloor } = request
    const state = this.#states.get(key) ?? this.#create(key, limit)
    const tokenBefore = state.lastToken
    state.lastToken = Math.max(state.lastToken, tokenFloor)
    this.#serveWaiters(state)
    const holder = state.holders.get(id)
    if (holder !== undefined) return { state: 'granted', token: holder.token, remainingMs: holder.endsAt - this.#now() }
    if (state.queue.has(id)) return { state: 'queued', endsInMs: this.#endsIn(state), tokenBefore }
    if (state.usedPermits === 0 && state.queue.size === 0) state.limit = limit
    if (state.limit !== limit) return { state: 'limit-differs', limit: state.limit }
    if (state.queue.size === 0 && state.usedPermits + permits <= limit) {
      const token = this.#grant(state, id, permits, ttlMs)
      return { state: 'granted', token, remainingMs: ttlMs }
    }
    if (waitMs === 0) return { state: 'refused', endsInMs: this.#endsIn(state), tokenBefore }
    if (state.queue.size >= waitersMax) return { state: 'full' }
    state.queue.set(id, { permits, ttlMs, deadline: this.#now() + waitMs })
    return { state: 'queued', endsInMs: this.#endsIn(state), tokenBefore }
  }

  extend(key: string, id: string, token: number, ttlMs: number): LockEnd {
    const state = this.#states.get(key)
    const holder = state?.holders.get(id)
    const tokenBefore = state?.lastToken ?? 0
    if (holder === undefined || holder.token !== token || holder.endsAt <= this.#now()) return { held: false, tokenBefore }
    holder.endsAt = this.#now() + ttlMs
    if (state !== undefined) state.earliestEndAt = Math.min(state.earliestEndAt, holder.endsAt)
    return { held: true, tokenBefore }
  }

  release(key: string, id: string): LockEnd {
    const state = this.#states.get(key)
    if (state === undefined) return { held: false, tokenBefore: 0 }
    const tokenBefore = state.lastToken
    const wasQueued = state.queue.delete(id)
    const wasHeld = this.#removeHolder(state, id)
    this.#serveWaiters(state)
    return { held: wasQueued || wasHeld, tokenBefore }
  }

  break(key: string, id: string | undefined): number {
    const state = this.#states.get(key)
    if (state === undefined) return 0
    const broken = [...state.holders.keys()].filter((holder) => id === undefined || holder === id)
    for (const holder of broken) {
      this.#removeHolder(state, holder)
      this.#push(holder, (events) => events.broken(holder))
    }
    this.#serveWaiters(state)
    return broken.length
  }

  list(max: number): LockStatus[] {
    const found: LockStatus[] = []
    const now = this.#now()
    for (const [key, { limit, lastToken, holders, queue }] of this.#states) {
      const live = [...holders].filter(([, holder]) => holder.endsAt > now)
      if (live.length === 0 && queue.size === 0) continue
      if (found.length >= max) break
      found.push({
        key,
        limit,
        lastToken,
        waiting: queue.size,
        holders: live.map(([id, { permits, token, endsAt }]) => ({ id, token, permits, remainingMs: endsAt - now })),
      })
    }
    return found
  }

  #create(key: string, limit: number): State {
    if (this.#states.size >= idleKeysMax) this.#evictIdleKeys()
    const state: State = { limit, lastToken: 0, usedPermits: 0, earliestEndAt: 0, holders: new Map(), queue: new Map() }
    this.#states.set(key, state)
    return state
  }

  #evictIdleKeys(): void {
    let excess = this.#states.size - idleKeysMax / 2
    for (const [key, state] of this.#states) {
      if (excess <= 0) return
      if (state.usedPermits > 0 || state.queue.size > 0) continue
      this.#states.delete(key)
      excess -= 1
    }
  }

  #grant(state: State, id: string, permits: number, ttlMs: number): number {
    const endsAt = this.#now() + ttlMs
    state.lastToken = Math.max(state.lastToken + 1, this.#wallUs())
    state.usedPermits += permits
    state.earliestEndAt = state.holders.size === 0 ? endsAt : Math.min(state.earliestEndAt, endsAt)
    state.holders.set(id, { permits, token: state.lastToken, endsAt })
    return state.lastToken
  }

  #removeHolder(state: State, id: string): boolean {
    const holder = state.holders.get(id)
    if (holder === undefined) return false
    state.holders.delete(id)
    state.usedPermits -= holder.permits
    return true
  }

  /** Removes expired leases, and then serves the waiters in order, as long as the first waiter's permits are free. */
  #serveWaiters(state: State): void {
    const now = this.#now()
    if (state.usedPermits > 0 && state.earliestEndAt <= now) {
      let earliest = Number.POSITIVE_INFINITY
      for (const [id, holder] of state.holders) {
        if (holder.endsAt <= now) this.#removeHolder(state, id)
        else earliest = Math.min(earliest, holder.endsAt)
      }
      state.earliestEndAt = earliest
    }
    for (const [id, waiter] of state.queue) {
      const dead = waiter.deadline <= now || !this.#clients.has(clientOf(id))
      if (!dead && state.usedPermits + waiter.permits > state.limit) return
      state.queue.delete(id)
      if (dead) continue
      const token = this.#grant(state, id, waiter.permits, waiter.ttlMs)
      this.#push(id, (events) => events.granted(id, token))
    }
  }

  #push(id: string, notify: (events: LockEvents) => void): void {
    const events = this.#clients.get(clientOf(id))
    if (events !== undefined) queueMicrotask(() => notify(events))
  }

  #endsIn(state: State): number {
    return state.usedPermits === 0 ? 0 : Math.max(0, state.earliestEndAt - this.#now())
  }
}

const clientOf = (id: string): string => id.slice(0, id.lastIndexOf('/'))

/** The microseconds strictly increase. Equal readings could repeat a token, because the store evicts idle keys. */
function strictWallClock(): () => number {
  let lastUs = 0
  return () => {
    lastUs = Math.max(lastUs + 1, Date.now() * 1_000)
    return lastUs
  }
}
