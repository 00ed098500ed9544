/**
 * Stores the history of a number in bounded memory. Values are stored at equal time steps, and are interpolated
 * linearly between the steps.
 */

const stepsMax = 360

export class TimeSeries {
  readonly #stepMs: number
  /** One value for each step. The last is the value at the time `#stepAt`. */
  readonly #values: number[]
  #stepAt: number
  #last: { readonly at: number; readonly value: number }

  /** For all times before `at`, the number is assumed to have been `value`. */
  constructor(spanMs: number, at: number, value: number) {
    this.#stepMs = spanMs / stepsMax
    this.#values = [value]
    this.#stepAt = at
    this.#last = { at, value }
  }

  record(at: number, value: number): void {
    const last = this.#last
    const steps = Math.floor((at - this.#stepAt) / this.#stepMs)
    for (let step = Math.max(1, steps - stepsMax); step <= steps; step++) {
      const share = at === last.at ? 1 : (this.#stepAt + step * this.#stepMs - last.at) / (at - last.at)
      this.#values.push(interpolate(last.value, value, share))
    }
    this.#values.splice(0, this.#values.length - (stepsMax + 1))
    this.#stepAt += steps * this.#stepMs
    this.#last = { at, value }
  }

  /** Returns the growth in the `ms` before the last sample. */
  growthWithin(ms: number): number {
    if (ms <= 0) return 0
    const { at, value } = this.#last
    const newest = this.#values.length - 1
    const sinceStepMs = at - this.#stepAt
    if (ms <= sinceStepMs) return value - interpolate(value, this.#values[newest] as number, ms / sinceStepMs)
    const index = Math.max(0, newest - (ms - sinceStepMs) / this.#stepMs)
    return value - interpolate(this.#values[Math.floor(index)] as number, this.#values[Math.ceil(index)] as number, index % 1)
  }
}

const interpolate = (from: number, to: number, share: number): number => from + (to - from) * share
