/**
 * Distributes a consumer's handler slots among its partitions, round-robin. Each running handler call occupies one
 * *slot*, and `concurrency` is the number of slots.
 *
 * A *suspect* is a message that was interrupted by two or more process crashes. Suspects run one at a time, so that the
 * message that causes the crashes does not turn other messages into dead letters.
 */
import { Deque } from '../../../std/collections/deque.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'

/** The result of starting a handler call: the call is still running, it has already finished, or there was no message to handle. */
export type StartResult = 'running' | 'ended' | 'nothing'

/** A partition whose messages can be passed to the handler. */
export interface Startable {
  /** Starts one handler call. If the result is 'running', the partition must call `releaseSlot` when the handler call finishes. */
  start(): StartResult
}

/**
 * The amount of idle time that the rate limiter may make up for with a burst of calls, in milliseconds. Timers are not
 * more precise than this.
 */
const burstMs = 10
/**
 * The length of a time slice, in milliseconds. After starting handlers for this long, the dispatcher yields to the
 * event loop, so that lease extensions and acknowledgements can run.
 */
const sliceMs = 25

export class Dispatcher {
  readonly #ready = new Deque<Startable>()
  readonly #enqueued = new Set<Startable>()
  readonly #lifetime: Lifetime
  #freeSlots: number
  #paused = false
  #isDispatching = false
  #hasSuspect = false
  /** The interval between handler calls that the rate limit requires, in milliseconds. 0 means that there is no rate limit. */
  #intervalMs = 0
  #nextCallAt = 0
  #hasTimer = false
  #sliceEndsAt = 0
  #awaitsEventLoop = false
  readonly #suspectWaiters: (() => void)[] = []

  constructor(concurrency: number, lifetime: Lifetime) {
    this.#lifetime = lifetime
    this.#freeSlots = concurrency
  }

  get paused(): boolean {
    return this.#paused
  }

  /**
   * True if no handler can start regardless of the rate limit, because the consumer is paused or already runs its
   * maximum number of handlers.
   */
  get isBusy(): boolean {
    return this.#paused || this.#freeSlots === 0
  }

  /** Queues a partition that has messages ready for the handler, and starts handlers if possible. */
  markReady(partition: Startable): void {
    if (!this.#enqueued.has(partition)) {
      this.#enqueued.add(partition)
      this.#ready.push(partition)
    }
    this.#dispatch()
  }

  /** Frees the concurrency slot of a handler call that has finished. */
  releaseSlot(): void {
    this.#freeSlots += 1
    this.#dispatch()
  }

  /**
   * Returns true if a suspect message (one that repeated process crashes have interrupted) may run now. If another
   * suspect is running, returns false and calls `retry` when that suspect has finished.
   */
  admitSuspect(retry: () => void): boolean {
    const isFree = !this.#hasSuspect
    if (isFree) this.#hasSuspect = true
    else this.#suspectWaiters.push(retry)
    return isFree
  }

  releaseSuspect(): void {
    this.#hasSuspect = false
    // Wake all waiting suspects (messages that run one at a time after repeated crashes) rather than only the first, because the
    // consumer may have lost the partition of any of them in the meantime.
    for (const retry of this.#suspectWaiters.splice(0)) retry()
  }

  /** Limits the number of handler calls per second from now on. */
  setRateLimit(perSecond: number): void {
    this.#intervalMs = 1_000 / perSecond
  }

  pause(): void {
    this.#paused = true
  }

  resume(): void {
    this.#paused = false
    this.#dispatch()
  }

  #dispatch(): void {
    // A handler that is being started may call this method again synchronously. The loop that is already running then picks up
    // the new work.
    if (this.#isDispatching) return
    this.#isDispatching = true
    try {
      while (!this.isBusy && this.#ready.length > 0) {
        const now = performance.now()
        if (!this.#isRateAllowed(now) || !this.#isInSlice(now)) return
        const partition = this.#ready.shift() as Startable
        this.#enqueued.delete(partition)
        this.#freeSlots -= 1
        const started = partition.start()
        if (started !== 'running') this.#freeSlots += 1
        if (started !== 'nothing') this.markReady(partition)
        if (started !== 'nothing' && this.#intervalMs > 0)
          this.#nextCallAt = Math.max(this.#nextCallAt, performance.now() - burstMs) + this.#intervalMs
      }
    } finally {
      this.#isDispatching = false
    }
  }

  /**
   * Returns true if more handlers may be started before yielding to the event loop. Handlers are started in time
   * slices. When a slice has run out, a new slice begins immediately if the event loop has run since the old slice
   * began.
   */
  #isInSlice(now: number): boolean {
    if (now < this.#sliceEndsAt) return true
    if (this.#awaitsEventLoop) return false
    this.#awaitsEventLoop = true
    this.#sliceEndsAt = now + sliceMs
    setImmediate(() => {
      this.#awaitsEventLoop = false
      this.#dispatch()
    })
    return true
  }

  #isRateAllowed(now: number): boolean {
    const leftMs = this.#nextCallAt - now
    if (this.#intervalMs === 0 || leftMs <= 0) return true
    if (this.#hasTimer) return false
    this.#hasTimer = true
    this.#lifetime.after(leftMs, 'idle', () => {
      this.#hasTimer = false
      this.#dispatch()
    })
    return false
  }
}
