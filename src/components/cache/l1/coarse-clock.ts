/**
 * A cheap clock in whole milliseconds, for cache hits. Reading the real clock costs more than all the rest of a hit.
 * This clock caches the time for one turn of the event loop, but for at most `readsMax` reads, so that time also
 * advances during a long synchronous loop.
 *
 * As a result, a value may be served until the end of the turn in which it expires. Checks that must be exact, such as
 * whether L1 can still be trusted, do not use this clock.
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
