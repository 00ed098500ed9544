/**
 * Keeps sums over the recent past in bounded memory. Time is divided into *periods* of equal length, each with sums of
 * its own, and the window covers the latest few. All times are on one monotonic clock, in milliseconds.
 */
export class RollingWindow<Sums> {
  readonly #periodMs: number
  readonly #periodsMax: number
  readonly #startedAt: number
  readonly #create: () => Sums
  readonly #periods = new Map<number, Sums>()

  constructor(periodMs: number, periodsMax: number, startedAt: number, create: () => Sums) {
    this.#periodMs = periodMs
    this.#periodsMax = periodsMax
    this.#startedAt = startedAt
    this.#create = create
  }

  /** Returns the sums of the current period, for the caller to add to. */
  at(now: number): Sums {
    const index = Math.floor((now - this.#startedAt) / this.#periodMs)
    let sums = this.#periods.get(index)
    if (sums === undefined) {
      this.#expire(now)
      sums = this.#create()
      this.#periods.set(index, sums)
    }
    return sums
  }

  /** Returns the periods in the window, oldest first, and the time that the window covers so far. */
  read(now: number): { readonly periods: Sums[]; readonly overMs: number } {
    const oldest = this.#expire(now)
    return { periods: [...this.#periods.values()], overMs: now - this.#startedAt - oldest * this.#periodMs }
  }

  /** Returns the index of the oldest period in the window. */
  #expire(now: number): number {
    const oldest = Math.max(0, Math.floor((now - this.#startedAt) / this.#periodMs) - this.#periodsMax + 1)
    for (const index of this.#periods.keys()) if (index < oldest) this.#periods.delete(index)
    return oldest
  }
}
