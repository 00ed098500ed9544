/**
 * Tracks the callers in this process that are waiting for locks.
 *
 * The states of a waiter are: requesting → queued → (notified → confirming) → done. A waiter sends one request, is
 * queued in the engine, and is woken by a notification. It repeats the request only in these cases:
 *
 * - The blocking lease should have expired. Or the waiter may have been granted the lock without receiving the
 *   notification, and two thirds of that lease would have elapsed by now. If the engine reports lost notifications
 *   (`tellsGaps`), only this process's oldest waiter for the key sends this poll, so there is one call per key and
 *   lease. Otherwise every waiter polls. If the holder has died, the poll also makes the engine pass the lock to the
 *   next waiter.
 * - Half of the waiter's wait time has elapsed. The key may have passed to a holder with a shorter lease, and that
 *   holder may have died.
 * - Notifications may have been lost (a *gap*), the waiter's request failed with a transient error, or a granted lease
 *   could not be confirmed.
 *
 * Repeating a request is harmless, because the engine identifies the waiter by its id.
 *
 * A notification does not show when its lease expires, because it is unknown how long the notification was in transit,
 * or how long this process was paused before reading it. However, fencing tokens increase. If the response to a call
 * reports the key's last token, any higher token was granted after that call was sent. So the lease is counted from the
 * latest such send time, on this process's monotonic clock. If that time is too long ago, the lease is extended once
 * (*confirmed*) before it is returned to the caller.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { LockAnswer, LockEngine, LockRequest } from './contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { InFlightMap } from '../../std/collections/in-flight-map.ts'
import { detach } from '../../std/async/detach.ts'
import { isRetryable } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { LockClock } from './clock.ts'
import type { ReleaseRetrier } from './release-retrier.ts'
import type { Grant } from './held-lock.ts'
import { limitMismatchError, refusalError, lockTimeoutError, wasRefused } from './acquire-errors.ts'

/** A granted lease is confirmed if more than this fraction of it may have elapsed. */
const confirmShare = 1 / 3
/** How long after the blocking lease expires the oldest waiter polls. `pollJitterMs` spreads the polls of different processes. */
const pollSlackMs = 2
const pollJitterMs = 20
/** A waiter polls after this fraction of its own ttl. So it discovers an unnotified grant before the lease expires. */
const pollShare = 2 / 3
const pollIntervalMsMax = 30_000
/** The poll halfway through the wait is skipped if it is due sooner than this. */
const halfWaitMsMin = 100
/** Without notifications, each grant makes this many further waiters ask. So the grants of a semaphore are found in few rounds. */
const pollFanOut = 2
/** Without notifications, all waiters of a key ask now and then. The interval grows with their number, to limit the load. */
const repeatAllMsMin = 1_000
const repeatAllMsPerWaiter = 20
const retryBaseMs = 20
const retryMaxMs = 500
/** Limits the requests that are resent after a gap. */
const concurrentRequestsMax = 64

interface Waiter {
  readonly request: LockRequest
  readonly done: PromiseWithResolvers<Grant>
  readonly deadline: number
  settled: boolean
  isRequesting: boolean
  /** True if there was a gap while the request was in flight. The response may then be out of date. */
  mustRequestAgain: boolean
  confirming: boolean
  /** True if the extension that confirms a grant got no response. */
  hasUnconfirmedExtension: boolean
  /** A time at which the lock had certainly not yet been granted to this waiter. */
  requestedAt: number
  /** A notification is stale if its token is not higher than this value. */
  tokenBefore: number
  queued: boolean
  mustPoll: boolean
  deadlineTimer: unknown
  retryTimer: unknown
  retries: number
  lastError: HeadraceError | null
  /** True if a request of this waiter got no response. The engine may still execute that request. */
  hasUnconfirmedRequest: boolean
  /** The token that was returned to the caller, or 0 if the lock has not been granted. */
  token: number
}

interface KeyQueue {
  readonly waiters: Set<Waiter>
  pollTimer: unknown
  pollAt: number
  repeatedAllAt: number
  /** Every token of this key that is higher than `token` was granted after `at`. */
  mark: { readonly token: number; readonly at: number }
}

export interface WaitersDependencies {
  readonly engine: LockEngine
  readonly clock: LockClock
  /** Tracks the calls in flight, because such a call may acquire a lock that must then be released. */
  readonly lifetime: Lifetime
  readonly releases: ReleaseRetrier
  readonly random: () => number
  readonly waitersMax: number
  /** Called when a lock request is first queued instead of granted. */
  readonly onQueued: (key: string) => void
}

export class Waiters {
  readonly #engine: LockEngine
  readonly #clock: LockClock
  readonly #lifetime: Lifetime
  readonly #releases: ReleaseRetrier
  readonly #random: () => number
  readonly #waitersMax: number
  readonly #onQueued: (key: string) => void
  readonly #waiters = new InFlightMap<string, Waiter>()
  readonly #keys = new Map<string, KeyQueue>()
  #waiting = 0

  constructor(options: WaitersDependencies) {
    this.#engine = options.engine
    this.#clock = options.clock
    this.#lifetime = options.lifetime
    this.#releases = options.releases
    this.#random = options.random
    this.#waitersMax = options.waitersMax
    this.#onQueued = options.onQueued
    this.#lifetime.onClose(() => {
      const reason = new HeadraceError('lock-closed')
      for (const waiter of this.#waiters.values()) this.#abandon(waiter, reason)
    })
  }

  get waiting(): number {
    return this.#waiting
  }

  async tryAcquire(request: LockRequest): Promise<Grant | null> {
    const sentAt = this.#clock.now()
    let result: LockAnswer
    try {
      result = await this.#engine.acquire(request)
    } catch (error) {
      // The engine may still grant the lock although the call failed.
      detach(this.#releases.releaseUnconfirmed(request.key, request.id, sentAt + request.ttlMs))
      throw error
    }
    if (result.state === 'granted')
      return {
        token: result.token,
        endsAt: sentAt + result.remainingMs,
        mayHavePendingRequest: () => false,
        mayHavePendingExtension: false,
      }
    if (result.state === 'limit-differs') throw limitMismatchError(request, result.limit)
    return null
  }

  /** Rejects with 'lock-timeout', the reason of the aborted signal, or the engine's error. */
  acquire(request: LockRequest, signal: AbortSignal | undefined, now: number): Promise<Grant> {
    if (signal?.aborted === true) return Promise.reject(signal.reason as Error)
    if (this.#waiters.size >= this.#waitersMax) {
      return Promise.reject(
        new HeadraceError('lock-queue-full', `${this.#waitersMax} callers in this process are already waiting for locks (waitersMax).`),
      )
    }
    const waiter: Waiter = {
      request,
      done: Promise.withResolvers<Grant>(),
      deadline: now + request.waitMs,
      settled: false,
      isRequesting: false,
      mustRequestAgain: false,
      confirming: false,
      hasUnconfirmedExtension: false,
      requestedAt: now,
      tokenBefore: -1,
      queued: false,
      mustPoll: false,
      deadlineTimer: null,
      retryTimer: null,
      retries: 0,
      lastError: null,
      hasUnconfirmedRequest: false,
      token: 0,
    }
    // Register the waiter before sending its request, because the notification may arrive before the response.
    this.#waiters.set(request.id, waiter)
    detach(this.#lifetime.track(this.#sendRequest(waiter, now)))
    if (signal === undefined) return waiter.done.promise
    const abort = (): void => this.#abandon(waiter, signal.reason)
    signal.addEventListener('abort', abort, { once: true })
    return waiter.done.promise.finally(() => signal.removeEventListener('abort', abort))
  }

  onGranted(id: string, token: number): void {
    const waiter = this.#waiters.get(id)
    // If the waiter has given up, the grant need not be released here. Its own release has been sent, or is about to be.
    if (waiter === undefined || waiter.confirming || token <= waiter.tokenBefore) return
    const mark = this.#keys.get(waiter.request.key)?.mark
    const since = mark !== undefined && token > mark.token ? Math.max(waiter.requestedAt, mark.at) : waiter.requestedAt
    const { ttlMs } = waiter.request
    if (this.#clock.now() - since <= ttlMs * confirmShare) this.#settle(waiter, token, since + ttlMs)
    else detach(this.#confirm(waiter, token))
  }

  /** Resends the requests of all waiters, the oldest first. */
  async onGap(): Promise<void> {
    const open = [...this.#waiters.values()]
    for (const waiter of open) waiter.mustRequestAgain = true
    for (let start = 0; start < open.length; start += concurrentRequestsMax) {
      await Promise.all(open.slice(start, start + concurrentRequestsMax).map((waiter) => this.#request(waiter)))
    }
  }

  /** Records that the key's last token was `token` when the engine executed a call that was sent at `at`. */
  mark(key: string, token: number, at: number): void {
    const queue = this.#keys.get(key)
    if (queue !== undefined && at > queue.mark.at) queue.mark = { token, at }
  }

  #request(waiter: Waiter): Promise<void> {
    return waiter.settled || waiter.isRequesting ? Promise.resolve() : this.#lifetime.track(this.#sendRequest(waiter))
  }

  async #sendRequest(waiter: Waiter, sentAt = this.#clock.now()): Promise<void> {
    waiter.isRequesting = true
    waiter.mustRequestAgain = false
    let result: LockAnswer | HeadraceError
    try {
      result = await this.#engine.acquire(
        waiter.queued || waiter.retries > 0
          ? { ...waiter.request, waitMs: Math.max(1, Math.ceil(waiter.deadline - sentAt)) }
          : waiter.request,
      )
    } catch (error) {
      result = HeadraceError.is(error) ? error : new HeadraceError('internal', undefined, { cause: error })
    }
    waiter.isRequesting = false
    if (result instanceof Error) waiter.hasUnconfirmedRequest = true
    // A notification granted the lock before this response arrived, or the waiter has given up.
    if (waiter.settled) {
      if (this.#abandoned.delete(waiter) || arrivedAfterLeaseEnded(waiter, result)) this.#releaseInEngine(waiter)
      return
    }
    if (result instanceof Error) {
      this.#onRequestFailed(waiter, result)
      return
    }
    waiter.lastError = null
    switch (result.state) {
      case 'granted':
        if (waiter.mustPoll) this.#moveOvertakenBack(waiter)
        this.#settle(waiter, result.token, sentAt + result.remainingMs)
        // A queued waiter was granted the lock without a notification. Other waiters may have missed their notifications too.
        if (waiter.queued) this.#repeatRequests(waiter.request.key, waiter.mustPoll ? pollFanOut : Infinity)
        return
      case 'queued':
        waiter.mustPoll = result.mustPoll === true
        waiter.requestedAt = sentAt
        waiter.tokenBefore = result.tokenBefore
        this.#markQueued(waiter, result.endsInMs)
        this.mark(waiter.request.key, result.tokenBefore, sentAt)
        if (waiter.mustPoll) this.#repeatAllIfDue(waiter.request.key)
        if (waiter.mustRequestAgain) detach(this.#request(waiter))
        return
      default:
        this.#reject(waiter, refusalError(waiter.request, result))
        // The engine may still execute an earlier request that got no response.
        if (waiter.hasUnconfirmedRequest) this.#releaseInEngine(waiter)
    }
  }

  #onRequestFailed(waiter: Waiter, error: HeadraceError): void {
    if (!isRetryable(error) || this.#clock.now() >= waiter.deadline) {
      this.#abandon(waiter, error)
      return
    }
    waiter.lastError = error
    this.#startDeadline(waiter)
    if (waiter.retryTimer !== null) this.#clock.clear(waiter.retryTimer)
    waiter.retryTimer = this.#clock.set(
      () => detach(this.#request(waiter)),
      backoffMs(waiter.retries++, retryBaseMs, retryMaxMs, this.#random),
      'busy',
    )
  }

  #markQueued(waiter: Waiter, endsInMs: number): void {
    const { key } = waiter.request
    const queue = this.#keys.getOrInsertComputed(key, () => ({
      waiters: new Set(),
      pollTimer: null,
      pollAt: 0,
      repeatedAllAt: this.#clock.now(),
      mark: { token: -1, at: Number.NEGATIVE_INFINITY },
    }))
    if (!waiter.queued) {
      waiter.queued = true
      this.#waiting += 1
      queue.waiters.add(waiter)
      this.#startDeadline(waiter)
      this.#onQueued(key)
    }
    const now = this.#clock.now()
    const halfMs = (waiter.deadline - now) / 2
    const inMs = Math.min(endsInMs, waiter.request.ttlMs * pollShare, halfMs < halfWaitMsMin ? pollIntervalMsMax : halfMs)
    if (queue.pollTimer !== null && now + inMs + pollSlackMs + pollJitterMs < queue.pollAt) {
      this.#clock.clear(queue.pollTimer)
      queue.pollTimer = null
    }
    this.#schedulePoll(key, queue, inMs)
  }

  #schedulePoll(key: string, queue: KeyQueue, inMs: number): void {
    if (queue.pollTimer !== null) return
    const ms = Math.min(pollIntervalMsMax, inMs + pollSlackMs + pollJitterMs * this.#random())
    const poll = (): void => {
      queue.pollTimer = null
      if (this.#keys.get(key) !== queue) return
      if (!this.#engine.tellsGaps) return this.#repeatRequests(key)
      const [oldest] = queue.waiters
      if (oldest === undefined) return
      // The response schedules the next poll. If the oldest waiter already has a request in flight, that response does so.
      detach(this.#request(oldest))
    }
    queue.pollAt = this.#clock.now() + ms
    queue.pollTimer = this.#clock.set(poll, ms, 'busy')
  }

  #repeatRequests(key: string, countMax = Infinity): void {
    let count = 0
    for (const waiter of this.#keys.get(key)?.waiters ?? []) {
      if (waiter.isRequesting) continue
      if (++count > countMax) return
      detach(this.#request(waiter))
    }
  }

  /** The older waiters that are still queued are behind `granted` in the engine's queue, so a poll for them would miss the next grant. */
  #moveOvertakenBack(granted: Waiter): void {
    const waiters = this.#keys.get(granted.request.key)?.waiters ?? new Set()
    const older: Waiter[] = []
    for (const waiter of waiters) {
      if (waiter === granted) break
      if (!waiter.isRequesting) older.push(waiter)
    }
    for (const waiter of older) waiters.delete(waiter)
    for (const waiter of older) waiters.add(waiter)
  }

  /** Finds a grant to a younger waiter that was ahead in the engine's queue. */
  #repeatAllIfDue(key: string): void {
    const [queue, now] = [this.#keys.get(key), this.#clock.now()]
    if (queue === undefined || now - queue.repeatedAllAt < Math.max(repeatAllMsMin, queue.waiters.size * repeatAllMsPerWaiter)) return
    queue.repeatedAllAt = now
    this.#repeatRequests(key)
  }

  async #confirm(waiter: Waiter, token: number): Promise<void> {
    waiter.confirming = true
    const { key, id, ttlMs } = waiter.request
    const sentAt = this.#clock.now()
    const held = await this.#engine.extend(key, id, token, ttlMs).then(
      (end) => end.held,
      (error: unknown) => {
        waiter.hasUnconfirmedExtension ||= !wasRefused(error)
        return false
      },
    )
    waiter.confirming = false
    if (waiter.settled) return
    if (held) this.#settle(waiter, token, sentAt + ttlMs)
    // Either the lease expired before the notification was read, or the engine is unavailable. A new request shows which.
    else detach(this.#request(waiter))
  }

  #startDeadline(waiter: Waiter): void {
    waiter.deadlineTimer ??= this.#clock.set(
      () => this.#abandon(waiter, waiter.lastError ?? lockTimeoutError(waiter.request)),
      Math.max(1, waiter.deadline - this.#clock.now()),
      'limit',
    )
  }

  #settle(waiter: Waiter, token: number, endsAt: number): void {
    this.#remove(waiter)
    waiter.token = token
    const mayHavePendingExtension = waiter.confirming || waiter.hasUnconfirmedExtension
    waiter.done.resolve({
      token,
      endsAt,
      mayHavePendingRequest: () => waiter.isRequesting || waiter.hasUnconfirmedRequest,
      mayHavePendingExtension,
    })
  }

  #reject(waiter: Waiter, reason: unknown): void {
    this.#remove(waiter)
    waiter.done.reject(reason)
  }

  /** The waiters that gave up while their request was in flight. Each is released in the engine when its request completes. */
  readonly #abandoned = new Set<Waiter>()

  #abandon(waiter: Waiter, reason: unknown): void {
    if (waiter.settled) return
    this.#reject(waiter, reason)
    if (waiter.isRequesting) this.#abandoned.add(waiter)
    else this.#releaseInEngine(waiter)
  }

  #releaseInEngine(waiter: Waiter): void {
    const { key, id, ttlMs } = waiter.request
    const until = Math.max(this.#clock.now(), waiter.deadline) + ttlMs
    detach(this.#releases[waiter.hasUnconfirmedRequest ? 'releaseUnconfirmed' : 'release'](key, id, until))
  }

  #remove(waiter: Waiter): void {
    waiter.settled = true
    const { key, id } = waiter.request
    this.#waiters.delete(id)
    if (waiter.deadlineTimer !== null) this.#clock.clear(waiter.deadlineTimer)
    if (waiter.retryTimer !== null) this.#clock.clear(waiter.retryTimer)
    if (!waiter.queued) return
    this.#waiting -= 1
    const queue = this.#keys.get(key)
    queue?.waiters.delete(waiter)
    if (queue === undefined) return
    if (queue.waiters.size > 0) {
      // The removed waiter may have been polling on behalf of all waiters of this key.
      this.#schedulePoll(key, queue, 0)
      return
    }
    if (queue.pollTimer !== null) this.#clock.clear(queue.pollTimer)
    this.#keys.delete(key)
  }
}

/** A repeated request that is executed after the waiter's lease has ended creates a lease or a waiter that no caller owns. */
function arrivedAfterLeaseEnded({ token }: Waiter, result: LockAnswer | HeadraceError): boolean {
  if (result instanceof Error) return false
  return result.state === 'granted' ? result.token > token : result.state === 'queued' && result.tokenBefore >= token
}
