/**
 * When home will remember so many outcomes, if commands go on at their recent rate.
 *
 * Outcomes expire in the order of their coming. So after a time t, home has those that
 * come until then, and those of the present ones that are younger than their life less t.
 *
 * - The recent rate is the lowest of three spans in a row: a spike that is no longer than
 *   one of them does not count, and a new owner foresees nothing for two.
 * - The ages of an earlier owner's outcomes are not known. They count as written at the
 *   recent rate up to the start of this owner, or faster if there are too many for that.
 * - A rate that is no higher than one retention ago is taken to repeat the course since
 *   then: the peak of each day is followed by its night.
 */
import { Trail } from './time-series.ts'

const spanMs = 600_000
const spans = 3
export const recentMs = spans * spanMs
/** A rate repeats an earlier one when it is at most so many times as high. */
const repeatsFactorMax = 1.1
/** Times within a life that are looked at. */
const steps = 360

export class Forecast {
  readonly #retentionMs: number
  readonly #lifeMs: number
  readonly #startedAt: number
  readonly #recent: Trail
  readonly #life: Trail
  #ageMs = 0

  /** `lifeMs`: for how long home keeps an outcome at most. */
  constructor(retentionMs: number, lifeMs: number, now: number) {
    this.#retentionMs = retentionMs
    this.#lifeMs = lifeMs
    this.#startedAt = now
    this.#recent = new Trail(recentMs, now, 0)
    this.#life = new Trail(lifeMs + recentMs, now, 0)
  }

  /** `decided`: all outcomes that this owner has made. */
  note(now: number, decided: number): void {
    this.#ageMs = now - this.#startedAt
    this.#recent.note(now, decided)
    this.#life.note(now, decided)
  }

  get decidedLately(): number {
    return this.#recent.growthWithin(recentMs)
  }

  get perSecond(): number {
    const inSpan = (span: number): number => this.#recent.growthWithin((span + 1) * spanMs) - this.#recent.growthWithin(span * spanMs)
    return (Math.min(...Array.from({ length: spans }, (_, span) => inSpan(span))) * 1_000) / spanMs
  }

  /** Milliseconds until the `remembered` outcomes have become `most`; null when they will not. */
  msUntil(remembered: number, most: number): number | null {
    if (remembered >= most) return 0
    const perMs = this.perSecond / 1_000
    if (perMs <= 0) return null
    const [coming, staying] = [this.#coming(perMs), this.#staying(remembered, perMs)]
    const stepMs = this.#lifeMs / steps
    for (let step = 0, before = remembered; step < steps; step++) {
      const next = coming((step + 1) * stepMs) + staying((step + 1) * stepMs)
      if (next >= most) return (step + (most - before) / (next - before)) * stepMs
      before = next
    }
    return null
  }

  /** The outcomes that come within so many milliseconds. */
  #coming(perMs: number): (ms: number) => number {
    const roundMs = this.#retentionMs
    const inRound = this.#life.growthWithin(roundMs)
    const perMsThen = (this.#life.growthWithin(roundMs + recentMs) - inRound) / recentMs
    if (perMs > perMsThen * repeatsFactorMax) return (ms) => perMs * ms
    return (ms) => Math.floor(ms / roundMs + 1) * inRound - this.#life.growthWithin(roundMs - (ms % roundMs))
  }

  /** Those of the present outcomes that are still there after so many milliseconds. */
  #staying(remembered: number, perMs: number): (ms: number) => number {
    const [lifeMs, ageMs] = [this.#lifeMs, this.#ageMs]
    const inherited = Math.max(0, remembered - this.#life.growthWithin(lifeMs))
    const inheritedPerMs = ageMs < lifeMs ? Math.max(perMs, inherited / (lifeMs - ageMs)) : 0
    const youngerThan = (ms: number): number => this.#life.growthWithin(ms) + Math.max(0, ms - ageMs) * inheritedPerMs
    // What has outlived its life is held back by something, and may stay.
    const overdue = Math.max(0, remembered - youngerThan(lifeMs))
    return (ms) => Math.min(remembered, overdue + youngerThan(lifeMs - ms))
  }
}
