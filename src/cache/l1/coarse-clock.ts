/**
 * A clock of whole milliseconds that costs little, for hits: reading the real one costs more than all
 * the rest of a hit. It stands still within one turn of the event loop, and for
 * `readsMax` reads at most, so that a long loop without a turn sees time pass.
 *
 * A value may so be served for the rest of the turn in which its time ends. What
 * must be exact (trust in L1) does not go by this clock.
 */
import { toIntegerMs } from './entry.ts'

const readsMax = 32

export class CoarseClock {
  readonly #now: () => number
  #cachedMs = 0
  #readsLeft = 0
  #resetImmediate: NodeJS.Immediate | null = null

  constructor(now: () => number) {
    this.#now = now
  }

  now(): number {
    if (this.#readsLeft > 0) {
      this.#readsLeft--
      return this.#cachedMs
    }
    this.#cachedMs = toIntegerMs(this.#now())
    this.#readsLeft = readsMax - 1
    this.#resetImmediate ??= setImmediate(this.#reset)
    return this.#cachedMs
  }

  readonly #reset = (): void => {
    this.#resetImmediate = null
    this.#readsLeft = 0
  }
}
