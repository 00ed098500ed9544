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
export type Started = 'running' | 'ended' | 'nothing'

/** A partition with messages that may go to the handler. */
export interface Startable {
  /** Starts one call of the handler. One that runs is told by `ended` when it is over. */
  start(): Started
}

/** How much of the time without a call may be made up for at once, in milliseconds: timers are no more exact. */
const burstMs = 10
/** How long handlers are started without a turn of the event loop, in milliseconds: extensions and acknowledgements need one. */
const sliceMs = 25

export class Dispatcher {
  readonly #ready = new Deque<Startable>()
  readonly #waiting = new Set<Startable>()
  readonly #life: Lifetime
  #free: number
  #paused = false
  #starting = false
  #hasSuspect = false
  /** Time between two calls, in milliseconds; 0 for none. */
  #intervalMs = 0
  #nextAt = 0
  #hasTimer = false
  #sliceEndsAt = 0
  #awaitsTurn = false
  readonly #suspects: (() => void)[] = []

  constructor(concurrency: number, life: Lifetime) {
    this.#life = life
    this.#free = concurrency
  }

  get paused(): boolean {
    return this.#paused
  }

  /** No handler can begin, whatever its rate allows. */
  get isBusy(): boolean {
    return this.#paused || this.#free === 0
  }

  /** The partition has something to start. */
  ready(partition: Startable): void {
    if (!this.#waiting.has(partition)) {
      this.#waiting.add(partition)
      this.#ready.push(partition)
    }
    this.#start()
  }

  /** A call has ended. */
  ended(): void {
    this.#free += 1
    this.#start()
  }

  /** True when a suspect may run now. Otherwise `again` is called when it may be worth another question. */
  admitSuspect(again: () => void): boolean {
    const isFree = !this.#hasSuspect
    if (isFree) this.#hasSuspect = true
    else this.#suspects.push(again)
    return isFree
  }

  suspectEnded(): void {
    this.#hasSuspect = false
    // All of them ask again: the partition of one may be lost by now.
    for (const again of this.#suspects.splice(0)) again()
  }

  /** Bounds the rate of calls from now on. */
  limit(perSecond: number): void {
    this.#intervalMs = 1_000 / perSecond
  }

  pause(): void {
    this.#paused = true
  }

  resume(): void {
    this.#paused = false
    this.#start()
  }

  #start(): void {
    // What is started may come back here at once: the loop that runs goes on with it.
    if (this.#starting) return
    this.#starting = true
    try {
      while (!this.isBusy && this.#ready.length > 0) {
        const now = performance.now()
        if (!this.#isTime(now) || !this.#isInSlice(now)) return
        const partition = this.#ready.shift() as Startable
        this.#waiting.delete(partition)
        this.#free -= 1
        const started = partition.start()
        if (started !== 'running') this.#free += 1
        if (started !== 'nothing') this.ready(partition)
        if (started !== 'nothing' && this.#intervalMs > 0)
          this.#nextAt = Math.max(this.#nextAt, performance.now() - burstMs) + this.#intervalMs
      }
    } finally {
      this.#starting = false
    }
  }

  /** A slice begins at once if the event loop has turned since the last one began. */
  #isInSlice(now: number): boolean {
    if (now < this.#sliceEndsAt) return true
    if (this.#awaitsTurn) return false
    this.#awaitsTurn = true
    this.#sliceEndsAt = now + sliceMs
    setImmediate(() => {
      this.#awaitsTurn = false
      this.#start()
    })
    return true
  }

  #isTime(now: number): boolean {
    const leftMs = this.#nextAt - now
    if (this.#intervalMs === 0 || leftMs <= 0) return true
    if (this.#hasTimer) return false
    this.#hasTimer = true
    this.#life.after(leftMs, 'idle', () => {
      this.#hasTimer = false
      this.#start()
    })
    return false
  }
}
