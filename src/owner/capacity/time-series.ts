/** The past of a number, in bounded memory: its values at even steps, and straight lines between them. */

const stepsMax = 360

export class TimeSeries {
  readonly #stepMs: number
  /** The last of them is of `#stepAt`. */
  readonly #values: number[]
  #stepAt: number
  #last: { readonly at: number; readonly value: number }

  /** Reaches `spanMs` back. Before `at`, the number counts as having been `value`. */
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

  /** By how much the number has grown in so many milliseconds up to the last note. */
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
