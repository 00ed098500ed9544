/**
 * An average in which what was seen `windowMs` ago weighs 1 / e of what is seen
 * now, whatever the pace. While nothing is seen it falls: a node that was slow
 * once is tried again.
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

  /** The average at the last observation, without the fall since then. Null until something was seen. */
  get last(): number | null {
    return this.#value
  }

  /** Null until something was seen. */
  value(now: number): number | null {
    return this.#value === null ? null : this.#value * Math.exp((this.#observedAt - now) / this.#windowMs)
  }
}
