/**
 * The callers of this process that wait for locks.
 *
 * A waiter: asking → queued → (pushed → confirming) → done. It asks the engine
 * once, is queued there, and is woken by a push. It asks again only when
 *
 * - the lease in its way should be over, or two thirds of its own would be if
 *   its push was lost: one call per key and lease, by the oldest waiter of the
 *   key here. It also makes the engine serve the queue when the holder died;
 * - half of its time to wait is over: the key may have gone on to a holder with a
 *   shorter lease, who died;
 * - pushes may have been lost (a gap), or its own call failed in a way that
 *   passes.
 *
 * Asking again is harmless: the engine knows the waiter by its id.
 *
 * When does a pushed lease end? The push says nothing about how long it was on
 * its way, or how long this process stood still before it read it. But tokens
 * grow: a token above the last one that the engine named in an answer was given
 * after that call was sent. So the lease is counted from the latest such moment,
 * on our own monotonic clock; when that is too long ago, the lease is extended
 * once before it is handed out.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import type { LockAnswer, LockEngine, LockRequest } from './contract.ts'
import { backoffMs } from '../std/async/backoff.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach } from '../std/async/detach.ts'
import { isRetryable } from '../std/async/retry.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import type { LockClock } from './clock.ts'
import type { ReleaseRetrier } from './release-retry.ts'
import type { Grant } from './held-lock.ts'
import { limitMismatchError, refusalError, lockTimeoutError, wasRefused } from './acquire-errors.ts'

/** A lease of which more than this part may be over is extended before it is handed out. */
const confirmShare = 1 / 3
/** How long after the end of the lease in the way the oldest waiter asks, in milliseconds; the rest is spread at random over processes. */
const pollSlackMs = 2
const pollJitterMs = 20
/** The part of its own lease after which a waiter asks: a lease that it has unknowingly is found before it is over. */
const pollShare = 2 / 3
/** Longest time without asking, in milliseconds. */
const pollIntervalMsMax = 30_000
/** Shortest time after which a waiter asks because half of its wait is over, in milliseconds. */
const halfWaitMsMin = 100
const retryBaseMs = 20
const retryMaxMs = 500
/** Calls at once after a gap. */
const concurrentRequestsMax = 64

interface Waiter {
  readonly request: LockRequest
  readonly done: Deferred<Grant>
  readonly deadline: number
  settled: boolean
  isRequesting: boolean
  /** There was a gap while it asked: the answer may be from before. */
  mustRequestAgain: boolean
  confirming: boolean
  /** The extension that was to confirm had no answer. */
  hasUnconfirmedExtension: boolean
  /** Not granted yet at this moment, for sure. */
  requestedAt: number
  /** A push with a token up to this one is an old one. */
  tokenBefore: number
  queued: boolean
  deadlineTimer: unknown
  retryTimer: unknown
  retries: number
  lastError: HeadraceError | null
  /** A request had no answer: the engine may still carry it out. */
  hasUnconfirmedRequest: boolean
  /** The token that the caller was given; 0 when there is none. */
  token: number
}

interface KeyQueue {
  readonly waiters: Set<Waiter>
  pollTimer: unknown
  pollAt: number
  /** Tokens above `token` were given after `at`. */
  mark: { readonly token: number; readonly at: number }
}

export interface WaitersDependencies {
  readonly engine: LockEngine
  readonly clock: LockClock
  /** Keeps the calls after which something may have to be given back. */
  readonly lifetime: Lifetime
  readonly releases: ReleaseRetrier
  readonly random: () => number
  readonly waitersMax: number
  /** Called when the first answer was not a grant. */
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
  readonly #waiters = new Map<string, Waiter>()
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

  /** Callers that are in a queue of the engine. */
  get waiting(): number {
    return this.#waiting
  }

  /** Takes the lock without waiting; null when it is not free. */
  async tryAcquire(request: LockRequest): Promise<Grant | null> {
    const sentAt = this.#clock.now()
    let result: LockAnswer
    try {
      result = await this.#engine.acquire(request)
    } catch (error) {
      // The engine may grant the lock all the same.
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

  /** Waits for the lock. Rejects with 'lock-timeout', the reason of the signal, or the error of the engine. */
  acquire(request: LockRequest, signal: AbortSignal | undefined): Promise<Grant> {
    if (signal?.aborted === true) return Promise.reject(signal.reason as Error)
    if (this.#waiters.size >= this.#waitersMax) {
      return Promise.reject(
        new HeadraceError('lock-queue-full', `${this.#waitersMax} callers in this process are already waiting for locks (waitersMax).`),
      )
    }
    const now = this.#clock.now()
    const waiter: Waiter = {
      request,
      done: deferred<Grant>(),
      deadline: now + request.waitMs,
      settled: false,
      isRequesting: false,
      mustRequestAgain: false,
      confirming: false,
      hasUnconfirmedExtension: false,
      requestedAt: now,
      tokenBefore: -1,
      queued: false,
      deadlineTimer: null,
      retryTimer: null,
      retries: 0,
      lastError: null,
      hasUnconfirmedRequest: false,
      token: 0,
    }
    // Before the call: the push may overtake the answer.
    this.#waiters.set(request.id, waiter)
    detach(this.#request(waiter))
    if (signal === undefined) return waiter.done.promise
    const abort = (): void => this.#abandon(waiter, signal.reason)
    signal.addEventListener('abort', abort, { once: true })
    return waiter.done.promise.finally(() => signal.removeEventListener('abort', abort))
  }

  /** A push: this acquisition got the lock. */
  onGranted(id: string, token: number): void {
    const waiter = this.#waiters.get(id)
    // A waiter that gave up has told the engine so, or is about to.
    if (waiter === undefined || waiter.confirming || token <= waiter.tokenBefore) return
    const mark = this.#keys.get(waiter.request.key)?.mark
    const since = mark !== undefined && token > mark.token ? Math.max(waiter.requestedAt, mark.at) : waiter.requestedAt
    const { ttlMs } = waiter.request
    if (this.#clock.now() - since <= ttlMs * confirmShare) this.#settle(waiter, token, since + ttlMs)
    else detach(this.#confirm(waiter, token))
  }

  /** Pushes may have been lost: everybody asks again, oldest first, not all at once. */
  async onGap(): Promise<void> {
    const open = [...this.#waiters.values()]
    for (const waiter of open) waiter.mustRequestAgain = true
    for (let start = 0; start < open.length; start += concurrentRequestsMax) {
      await Promise.all(open.slice(start, start + concurrentRequestsMax).map((waiter) => this.#request(waiter)))
    }
  }

  /** A call on the key was sent at `at`, when its last token was `token`. */
  mark(key: string, token: number, at: number): void {
    const queue = this.#keys.get(key)
    if (queue !== undefined && at > queue.mark.at) queue.mark = { token, at }
  }

  #request(waiter: Waiter): Promise<void> {
    return waiter.settled || waiter.isRequesting ? Promise.resolve() : this.#lifetime.track(this.#sendRequest(waiter))
  }

  /** Never throws. */
  async #sendRequest(waiter: Waiter): Promise<void> {
    waiter.isRequesting = true
    waiter.mustRequestAgain = false
    const sentAt = this.#clock.now()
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
    // Done by a push that overtook this answer, or given up.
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
        this.#settle(waiter, result.token, sentAt + result.remainingMs)
        // The waiter was queued and no push came: other waiters may have missed their pushes, too.
        if (waiter.queued) this.#requestAll(waiter.request.key)
        return
      case 'queued':
        waiter.requestedAt = sentAt
        waiter.tokenBefore = result.tokenBefore
        this.#markQueued(waiter, result.endsInMs)
        this.mark(waiter.request.key, result.tokenBefore, sentAt)
        if (waiter.mustRequestAgain) detach(this.#request(waiter))
        return
      default:
        this.#reject(waiter, refusalError(waiter.request, result))
        // An earlier request may still be carried out.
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
    let queue = this.#keys.get(key)
    if (queue === undefined) {
      queue = { waiters: new Set(), pollTimer: null, pollAt: 0, mark: { token: -1, at: Number.NEGATIVE_INFINITY } }
      this.#keys.set(key, queue)
    }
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
      if (!this.#engine.tellsGaps) return this.#requestAll(key)
      const [oldest] = queue.waiters
      if (oldest === undefined) return
      // Its own answer sets the next watch; when it is being asked already, that answer does.
      detach(this.#request(oldest))
    }
    queue.pollAt = this.#clock.now() + ms
    queue.pollTimer = this.#clock.set(poll, ms, 'busy')
  }

  #requestAll(key: string): void {
    for (const waiter of this.#keys.get(key)?.waiters ?? []) detach(this.#request(waiter))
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
    // The lease was over before we read the push, or the engine is away: asking tells.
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

  /** Waiters that gave up while their call was on its way: its answer is followed by a release. */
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
      // It may have been the one who asks for all of them.
      this.#schedulePoll(key, queue, 0)
      return
    }
    if (queue.pollTimer !== null) this.#clock.clear(queue.pollTimer)
    this.#keys.delete(key)
  }
}

/** The engine came to a repeated request when the lease of the waiter was over: what it gave or keeps for it now is nobody's. */
function arrivedAfterLeaseEnded({ token }: Waiter, result: LockAnswer | HeadraceError): boolean {
  if (result instanceof Error) return false
  return result.state === 'granted' ? result.token > token : result.state === 'queued' && result.tokenBefore >= token
}
