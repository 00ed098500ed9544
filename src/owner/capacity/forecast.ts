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
import { TimeSeries } from './time-series.ts'

const spanMs = 600_000
const spanCount = 3
export const recentMs = spanCount * spanMs
/** A rate repeats an earlier one when it is at most so many times as high. */
const repeatsFactorMax = 1.1
/** Times within a life that are looked at. */
const steps = 360

export class OutcomeForecast {
  readonly #retentionMs: number
  readonly #outcomeTtlMs: number
  readonly #startedAt: number
  readonly #recentSeries: TimeSeries
  readonly #ttlSeries: TimeSeries
  #ageMs = 0

  /** `outcomeTtlMs`: for how long home keeps an outcome at most. */
  constructor(retentionMs: number, outcomeTtlMs: number, now: number) {
    this.#retentionMs = retentionMs
    this.#outcomeTtlMs = outcomeTtlMs
    this.#startedAt = now
    this.#recentSeries = new TimeSeries(recentMs, now, 0)
    this.#ttlSeries = new TimeSeries(outcomeTtlMs + recentMs, now, 0)
  }

  /** `decided`: all outcomes that this owner has made. */
  record(now: number, decided: number): void {
    this.#ageMs = now - this.#startedAt
    this.#recentSeries.record(now, decided)
    this.#ttlSeries.record(now, decided)
  }

  get recentOutcomes(): number {
    return this.#recentSeries.growthWithin(recentMs)
  }

  get perSecond(): number {
    const inSpan = (span: number): number =>
      this.#recentSeries.growthWithin((span + 1) * spanMs) - this.#recentSeries.growthWithin(span * spanMs)
    return (Math.min(...Array.from({ length: spanCount }, (_, span) => inSpan(span))) * 1_000) / spanMs
  }

  /** Milliseconds until the `stored` outcomes have become `limit`; null when they will not. */
  msUntil(stored: number, limit: number): number | null {
    if (stored >= limit) return 0
    const perMs = this.perSecond / 1_000
    if (perMs <= 0) return null
    const [arriving, remaining] = [this.#arriving(perMs), this.#remaining(stored, perMs)]
    const stepMs = this.#outcomeTtlMs / steps
    for (let step = 0, before = stored; step < steps; step++) {
      const next = arriving((step + 1) * stepMs) + remaining((step + 1) * stepMs)
      if (next >= limit) return (step + (limit - before) / (next - before)) * stepMs
      before = next
    }
    return null
  }

  /** The outcomes that come within so many milliseconds. */
  #arriving(perMs: number): (ms: number) => number {
    const roundMs = this.#retentionMs
    const inRound = this.#ttlSeries.growthWithin(roundMs)
    const previousPerMs = (this.#ttlSeries.growthWithin(roundMs + recentMs) - inRound) / recentMs
    if (perMs > previousPerMs * repeatsFactorMax) return (ms) => perMs * ms
    return (ms) => Math.floor(ms / roundMs + 1) * inRound - this.#ttlSeries.growthWithin(roundMs - (ms % roundMs))
  }

  /** Those of the present outcomes that are still there after so many milliseconds. */
  #remaining(stored: number, perMs: number): (ms: number) => number {
    const [outcomeTtlMs, ageMs] = [this.#outcomeTtlMs, this.#ageMs]
    const inherited = Math.max(0, stored - this.#ttlSeries.growthWithin(outcomeTtlMs))
    const inheritedPerMs = ageMs < outcomeTtlMs ? Math.max(perMs, inherited / (outcomeTtlMs - ageMs)) : 0
    const youngerThan = (ms: number): number => this.#ttlSeries.growthWithin(ms) + Math.max(0, ms - ageMs) * inheritedPerMs
    // What has outlived its life is held back by something, and may stay.
    const overdue = Math.max(0, stored - youngerThan(outcomeTtlMs))
    return (ms) => Math.min(stored, overdue + youngerThan(outcomeTtlMs - ms))
  }
}
