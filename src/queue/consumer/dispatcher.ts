/**
 * Shares the calls of the handler that may run at once among the partitions of a
 * consumer, in turn.
 *
 * A *suspect* is a message that died with its process twice or more. Suspects run
 * one at a time, so that the one to blame takes no other to the dead letters.
 */
import { Deque } from '../../std/collections/deque.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

/** What became of a call of the handler: it runs, it is over already, or there was nothing to call it for. */
export type StartResult = 'running' | 'ended' | 'nothing'

/** A partition with messages that may go to the handler. */
export interface Startable {
  /** Starts one call of the handler. One that runs is told by `releaseSlot` when it is over. */
  start(): StartResult
}

/** How much of the time without a call may be made up for at once, in milliseconds: timers are no more exact. */
const burstMs = 10
/** How long handlers are started without a turn of the event loop, in milliseconds: extensions and acknowledgements need one. */
const sliceMs = 25

export class Dispatcher {
  readonly #ready = new Deque<Startable>()
  readonly #enqueued = new Set<Startable>()
  readonly #lifetime: Lifetime
  #freeSlots: number
  #paused = false
  #isDispatching = false
  #hasSuspect = false
  /** Time between two calls, in milliseconds; 0 for none. */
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

  /** No handler can begin, whatever its rate allows. */
  get isBusy(): boolean {
    return this.#paused || this.#freeSlots === 0
  }

  /** The partition has something to start. */
  markReady(partition: Startable): void {
    if (!this.#enqueued.has(partition)) {
      this.#enqueued.add(partition)
      this.#ready.push(partition)
    }
    this.#dispatch()
  }

  /** A call has ended. */
  releaseSlot(): void {
    this.#freeSlots += 1
    this.#dispatch()
  }

  /** True when a suspect may run now. Otherwise `retry` is called when it may be worth another question. */
  admitSuspect(retry: () => void): boolean {
    const isFree = !this.#hasSuspect
    if (isFree) this.#hasSuspect = true
    else this.#suspectWaiters.push(retry)
    return isFree
  }

  releaseSuspect(): void {
    this.#hasSuspect = false
    // All of them ask again: the partition of one may be lost by now.
    for (const retry of this.#suspectWaiters.splice(0)) retry()
  }

  /** Bounds the rate of calls from now on. */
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
    // What is started may come back here at once: the loop that runs goes on with it.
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

  /** A slice begins at once if the event loop has turned since the last one began. */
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
