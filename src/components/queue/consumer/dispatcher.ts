/**
 * Distributes a consumer's handler slots among its partitions, round-robin. Each running handler call occupies one
 * *slot*, and `concurrency` is the number of slots.
 *
 * A *suspect* is a message that was interrupted by two or more process crashes. Suspects run one at a time, so that the
 * message that causes the crashes does not turn other messages into dead letters.
 */
import { Deque } from '../../../std/collections/deque.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'

/** 'nothing' means that there was no message to handle. */
export type StartResult = 'running' | 'ended' | 'nothing'

export interface Startable {
  /** Starts one handler call. If the result is 'running', the partition must call `releaseSlot` when the handler call finishes. */
  start(): StartResult
}

/** The idle time that the rate limiter may make up for with a burst of calls. Timers are not more precise than this. */
const burstMs = 10
/**
 * After starting handlers for this long, the dispatcher yields to the event loop, so that lease extensions and
 * acknowledgements can run.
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
  /** The interval between calls that the rate limit requires, or 0 without a rate limit. */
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

  /** True if the consumer is paused or has no free slot. The rate limit does not count. */
  get isBusy(): boolean {
    return this.#paused || this.#freeSlots === 0
  }

  markReady(partition: Startable): void {
    if (!this.#enqueued.has(partition)) {
      this.#enqueued.add(partition)
      this.#ready.push(partition)
    }
    this.#dispatch()
  }

  releaseSlot(): void {
    this.#freeSlots += 1
    this.#dispatch()
  }

  /** Returns false if another suspect is running, and calls `retry` when that suspect has finished. */
  admitSuspect(retry: () => void): boolean {
    const isFree = !this.#hasSuspect
    if (isFree) this.#hasSuspect = true
    else this.#suspectWaiters.push(retry)
    return isFree
  }

  releaseSuspect(): void {
    this.#hasSuspect = false
    // Wake all waiting suspects, because the consumer may have lost the partition of any of them in the meantime.
    for (const retry of this.#suspectWaiters.splice(0)) retry()
  }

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
    // A handler that is being started may call this method synchronously. The running loop picks up the work.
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

  /** When a slice has run out, a new slice begins immediately if the event loop has run since the old slice began. */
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
