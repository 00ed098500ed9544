/**
 * An exponentially weighted moving average over time. A sample from `windowMs` ago has 1/e of the weight of a current
 * sample, regardless of the sampling rate.
 *
 * Without new samples, the average decays toward zero, so that a node that was slow once is eventually used again.
 */
export class MovingAverage {
  readonly #windowMs: number
  #value: number | null = null
  #observedAt = 0

  constructor(windowMs: number) {
    this.#windowMs = windowMs
  }

  observe(value: number, now: number): void {
    const oldWeight = Math.exp((this.#observedAt - now) / this.#windowMs)
    this.#value = this.#value === null ? value : this.#value * oldWeight + value * (1 - oldWeight)
    this.#observedAt = now
  }

  /** The average at the time of the last sample, without the decay since then. Null before the first sample. */
  get last(): number | null {
    return this.#value
  }

  /** The average, decayed to the time `now`. Null before the first sample. */
  value(now: number): number | null {
    return this.#value === null ? null : this.#value * Math.exp((this.#observedAt - now) / this.#windowMs)
  }
}
