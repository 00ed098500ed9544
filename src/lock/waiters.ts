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
import { isPassing } from '../std/async/retry.ts'
import type { Lifetime } from '../std/async/lifetime.ts'
import type { LockClock } from './clock.ts'
import type { Releases } from './release-retry.ts'
import type { Grant } from './held-lock.ts'
import { limitDiffers, refusal, timedOut, wasRefused } from './acquire-errors.ts'

/** A lease of which more than this part may be over is extended before it is handed out. */
const confirmShare = 1 / 3
/** How long after the end of the lease in the way the oldest waiter asks, in milliseconds; the rest is spread at random over processes. */
const watchSlackMs = 2
const watchSpreadMs = 20
/** The part of its own lease after which a waiter asks: a lease that it has unknowingly is found before it is over. */
const watchShare = 2 / 3
/** Longest time without asking, in milliseconds. */
const watchMsMax = 30_000
/** Shortest time after which a waiter asks because half of its wait is over, in milliseconds. */
const halfWaitMsMin = 100
const retryBaseMs = 20
const retryMaxMs = 500
/** Calls at once after a gap. */
const askAtOnceMax = 64

interface Waiter {
  readonly request: LockRequest
  readonly done: Deferred<Grant>
  readonly deadline: number
  settled: boolean
  asking: boolean
  /** There was a gap while it asked: the answer may be from before. */
  askAgain: boolean
  confirming: boolean
  /** The extension that was to confirm had no answer. */
  unconfirmed: boolean
  /** Not granted yet at this moment, for sure. */
  askedAt: number
  /** A push with a token up to this one is an old one. */
  tokenBefore: number
  queued: boolean
  deadlineTimer: unknown
  retryTimer: unknown
  retries: number
  lastError: HeadraceError | null
  /** A request had no answer: the engine may still carry it out. */
  unanswered: boolean
  /** The token that the caller was given; 0 when there is none. */
  token: number
}

interface KeyQueue {
  readonly waiters: Set<Waiter>
  watchTimer: unknown
  watchAt: number
  /** Tokens above `token` were given after `at`. */
  mark: { readonly token: number; readonly at: number }
}

export interface WaitingOptions {
  readonly engine: LockEngine
  readonly clock: LockClock
  /** Keeps the calls after which something may have to be given back. */
  readonly life: Lifetime
  readonly releases: Releases
  readonly random: () => number
  readonly waitersMax: number
  /** Called when the first answer was not a grant. */
  readonly onQueued: (key: string) => void
}

export class Waiters {
  readonly #engine: LockEngine
  readonly #clock: LockClock
  readonly #life: Lifetime
  readonly #releases: Releases
  readonly #random: () => number
  readonly #waitersMax: number
  readonly #onQueued: (key: string) => void
  readonly #waiters = new Map<string, Waiter>()
  readonly #keys = new Map<string, KeyQueue>()
  #waiting = 0

  constructor(options: WaitingOptions) {
    this.#engine = options.engine
    this.#clock = options.clock
    this.#life = options.life
    this.#releases = options.releases
    this.#random = options.random
    this.#waitersMax = options.waitersMax
    this.#onQueued = options.onQueued
    this.#life.atClose(() => {
      const reason = new HeadraceError('lock-closed')
      for (const waiter of this.#waiters.values()) this.#giveUp(waiter, reason)
    })
  }

  /** Callers that are in a queue of the engine. */
  get waiting(): number {
    return this.#waiting
  }

  /** Takes the lock without waiting; null when it is not free. */
  async tryTake(request: LockRequest): Promise<Grant | null> {
    const sentAt = this.#clock.now()
    let answer: LockAnswer
    try {
      answer = await this.#engine.acquire(request)
    } catch (error) {
      // The engine may grant the lock all the same.
      detach(this.#releases.giveBackUnanswered(request.key, request.id, sentAt + request.ttlMs))
      throw error
    }
    if (answer.state === 'granted')
      return { token: answer.token, endsAt: sentAt + answer.remainingMs, maybeAsked: () => false, maybeExtended: false }
    if (answer.state === 'limit-differs') throw limitDiffers(request, answer.limit)
    return null
  }

  /** Waits for the lock. Rejects with 'lock-timeout', the reason of the signal, or the error of the engine. */
  take(request: LockRequest, signal: AbortSignal | undefined): Promise<Grant> {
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
      asking: false,
      askAgain: false,
      confirming: false,
      unconfirmed: false,
      askedAt: now,
      tokenBefore: -1,
      queued: false,
      deadlineTimer: null,
      retryTimer: null,
      retries: 0,
      lastError: null,
      unanswered: false,
      token: 0,
    }
    // Before the call: the push may overtake the answer.
    this.#waiters.set(request.id, waiter)
    detach(this.#ask(waiter))
    if (signal === undefined) return waiter.done.promise
    const abort = (): void => this.#giveUp(waiter, signal.reason)
    signal.addEventListener('abort', abort, { once: true })
    return waiter.done.promise.finally(() => signal.removeEventListener('abort', abort))
  }

  /** A push: this acquisition got the lock. */
  granted(id: string, token: number): void {
    const waiter = this.#waiters.get(id)
    // A waiter that gave up has told the engine so, or is about to.
    if (waiter === undefined || waiter.confirming || token <= waiter.tokenBefore) return
    const mark = this.#keys.get(waiter.request.key)?.mark
    const since = mark !== undefined && token > mark.token ? Math.max(waiter.askedAt, mark.at) : waiter.askedAt
    const { ttlMs } = waiter.request
    if (this.#clock.now() - since <= ttlMs * confirmShare) this.#settle(waiter, token, since + ttlMs)
    else detach(this.#confirm(waiter, token))
  }

  /** Pushes may have been lost: everybody asks again, oldest first, not all at once. */
  async gap(): Promise<void> {
    const open = [...this.#waiters.values()]
    for (const waiter of open) waiter.askAgain = true
    for (let start = 0; start < open.length; start += askAtOnceMax) {
      await Promise.all(open.slice(start, start + askAtOnceMax).map((waiter) => this.#ask(waiter)))
    }
  }

  /** A call on the key was sent at `at`, when its last token was `token`. */
  mark(key: string, token: number, at: number): void {
    const queue = this.#keys.get(key)
    if (queue !== undefined && at > queue.mark.at) queue.mark = { token, at }
  }

  #ask(waiter: Waiter): Promise<void> {
    return waiter.settled || waiter.asking ? Promise.resolve() : this.#life.keep(this.#askNow(waiter))
  }

  /** Never throws. */
  async #askNow(waiter: Waiter): Promise<void> {
    waiter.asking = true
    waiter.askAgain = false
    const sentAt = this.#clock.now()
    let answer: LockAnswer | HeadraceError
    try {
      answer = await this.#engine.acquire(
        waiter.queued || waiter.retries > 0
          ? { ...waiter.request, waitMs: Math.max(1, Math.ceil(waiter.deadline - sentAt)) }
          : waiter.request,
      )
    } catch (error) {
      answer = HeadraceError.is(error) ? error : new HeadraceError('internal', undefined, { cause: error })
    }
    waiter.asking = false
    if (answer instanceof Error) waiter.unanswered = true
    // Done by a push that overtook this answer, or given up.
    if (waiter.settled) {
      if (this.#gaveUp.delete(waiter) || cameAfterItsLease(waiter, answer)) this.#leave(waiter)
      return
    }
    if (answer instanceof Error) {
      this.#askFailed(waiter, answer)
      return
    }
    waiter.lastError = null
    switch (answer.state) {
      case 'granted':
        this.#settle(waiter, answer.token, sentAt + answer.remainingMs)
        // The waiter was queued and no push came: other waiters may have missed their pushes, too.
        if (waiter.queued) this.#askAll(waiter.request.key)
        return
      case 'queued':
        waiter.askedAt = sentAt
        waiter.tokenBefore = answer.tokenBefore
        this.#queue(waiter, answer.endsInMs)
        this.mark(waiter.request.key, answer.tokenBefore, sentAt)
        if (waiter.askAgain) detach(this.#ask(waiter))
        return
      default:
        this.#reject(waiter, refusal(waiter.request, answer))
        // An earlier request may still be carried out.
        if (waiter.unanswered) this.#leave(waiter)
    }
  }

  #askFailed(waiter: Waiter, error: HeadraceError): void {
    if (!isPassing(error) || this.#clock.now() >= waiter.deadline) {
      this.#giveUp(waiter, error)
      return
    }
    waiter.lastError = error
    this.#startDeadline(waiter)
    if (waiter.retryTimer !== null) this.#clock.clear(waiter.retryTimer)
    waiter.retryTimer = this.#clock.set(
      () => detach(this.#ask(waiter)),
      backoffMs(waiter.retries++, retryBaseMs, retryMaxMs, this.#random),
      'busy',
    )
  }

  #queue(waiter: Waiter, endsInMs: number): void {
    const { key } = waiter.request
    let queue = this.#keys.get(key)
    if (queue === undefined) {
      queue = { waiters: new Set(), watchTimer: null, watchAt: 0, mark: { token: -1, at: Number.NEGATIVE_INFINITY } }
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
    const inMs = Math.min(endsInMs, waiter.request.ttlMs * watchShare, halfMs < halfWaitMsMin ? watchMsMax : halfMs)
    if (queue.watchTimer !== null && now + inMs + watchSlackMs + watchSpreadMs < queue.watchAt) {
      this.#clock.clear(queue.watchTimer)
      queue.watchTimer = null
    }
    this.#watch(key, queue, inMs)
  }

  #watch(key: string, queue: KeyQueue, inMs: number): void {
    if (queue.watchTimer !== null) return
    const ms = Math.min(watchMsMax, inMs + watchSlackMs + watchSpreadMs * this.#random())
    const look = (): void => {
      queue.watchTimer = null
      if (this.#keys.get(key) !== queue) return
      if (!this.#engine.tellsGaps) return this.#askAll(key)
      const [oldest] = queue.waiters
      if (oldest === undefined) return
      // Its own answer sets the next watch; when it is being asked already, that answer does.
      detach(this.#ask(oldest))
    }
    queue.watchAt = this.#clock.now() + ms
    queue.watchTimer = this.#clock.set(look, ms, 'busy')
  }

  #askAll(key: string): void {
    for (const waiter of this.#keys.get(key)?.waiters ?? []) detach(this.#ask(waiter))
  }

  async #confirm(waiter: Waiter, token: number): Promise<void> {
    waiter.confirming = true
    const { key, id, ttlMs } = waiter.request
    const sentAt = this.#clock.now()
    const held = await this.#engine.extend(key, id, token, ttlMs).then(
      (end) => end.held,
      (error: unknown) => {
        waiter.unconfirmed ||= !wasRefused(error)
        return false
      },
    )
    waiter.confirming = false
    if (waiter.settled) return
    if (held) this.#settle(waiter, token, sentAt + ttlMs)
    // The lease was over before we read the push, or the engine is away: asking tells.
    else detach(this.#ask(waiter))
  }

  #startDeadline(waiter: Waiter): void {
    waiter.deadlineTimer ??= this.#clock.set(
      () => this.#giveUp(waiter, waiter.lastError ?? timedOut(waiter.request)),
      Math.max(1, waiter.deadline - this.#clock.now()),
      'limit',
    )
  }

  #settle(waiter: Waiter, token: number, endsAt: number): void {
    this.#forget(waiter)
    waiter.token = token
    const maybeExtended = waiter.confirming || waiter.unconfirmed
    waiter.done.resolve({ token, endsAt, maybeAsked: () => waiter.asking || waiter.unanswered, maybeExtended })
  }

  #reject(waiter: Waiter, reason: unknown): void {
    this.#forget(waiter)
    waiter.done.reject(reason)
  }

  /** Waiters that gave up while their call was on its way: its answer is followed by a release. */
  readonly #gaveUp = new Set<Waiter>()

  #giveUp(waiter: Waiter, reason: unknown): void {
    if (waiter.settled) return
    this.#reject(waiter, reason)
    if (waiter.asking) this.#gaveUp.add(waiter)
    else this.#leave(waiter)
  }

  #leave(waiter: Waiter): void {
    const { key, id, ttlMs } = waiter.request
    const until = Math.max(this.#clock.now(), waiter.deadline) + ttlMs
    detach(this.#releases[waiter.unanswered ? 'giveBackUnanswered' : 'giveBack'](key, id, until))
  }

  #forget(waiter: Waiter): void {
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
      this.#watch(key, queue, 0)
      return
    }
    if (queue.watchTimer !== null) this.#clock.clear(queue.watchTimer)
    this.#keys.delete(key)
  }
}

/** The engine came to a repeated request when the lease of the waiter was over: what it gave or keeps for it now is nobody's. */
function cameAfterItsLease({ token }: Waiter, answer: LockAnswer | HeadraceError): boolean {
  if (answer instanceof Error) return false
  return answer.state === 'granted' ? answer.token > token : answer.state === 'queued' && answer.tokenBefore >= token
}
