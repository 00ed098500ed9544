/**
 * A virtual clock for simulation tests. The clock jumps to the next timer whenever no other work is pending. Hours of
 * virtual time pass in milliseconds, and the same seed produces the same run.
 */
import type { TransactionClock } from '../../src/components/transaction/clock.ts'

/** The number of event loop turns without a pending timer after which a simulation is considered hung. */
const idleTurnsMax = 50

interface Timer {
  readonly at: number
  readonly fire: () => void
}

export class VirtualClock implements TransactionClock {
  readonly #msMax: number
  /** The pending timers, in the order in which they were set. */
  readonly #timers = new Set<Timer>()
  #now = 0

  /** A simulation that exceeds `msMax` milliseconds of virtual time is considered to be in an endless loop. */
  constructor(msMax: number) {
    this.#msMax = msMax
  }

  now(): number {
    return this.#now
  }

  pause(ms: number, signal?: AbortSignal): Promise<void> {
    if (signal?.aborted === true) return Promise.resolve()
    return new Promise((resolve) => {
      const finish = (): void => {
        this.#timers.delete(timer)
        signal?.removeEventListener('abort', finish)
        resolve()
      }
      const timer: Timer = { at: this.#now + ms, fire: finish }
      signal?.addEventListener('abort', finish, { once: true })
      this.#timers.add(timer)
    })
  }

  /** Advances the clock until `work` settles. Throws if `work` hangs or exceeds the limit on virtual time. */
  async run<T>(work: Promise<T>): Promise<T> {
    let done = false
    const finish = (): void => {
      done = true
    }
    work.then(finish, finish)
    for (let idle = 0; !done; idle += 1) {
      await new Promise(setImmediate)
      const next = this.#next()
      if (next === null) {
        if (idle > idleTurnsMax) throw new Error('the history hangs')
        continue
      }
      idle = 0
      if (next.at > this.#msMax) throw new Error('the history does not end')
      this.#now = Math.max(this.#now, next.at)
      next.fire()
    }
    return work
  }

  #next(): Timer | null {
    let first: Timer | null = null
    for (const each of this.#timers) if (first === null || each.at < first.at) first = each
    return first
  }
}
