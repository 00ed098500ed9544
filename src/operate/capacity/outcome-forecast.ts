/**
 * Predicts when the number of outcomes in home will reach a limit, if commands continue at their recent rate.
 *
 * Outcomes expire in the order in which they were written. So after a time t, home has the outcomes that are written
 * until then, plus the current outcomes that are younger than their TTL minus t.
 *
 * - The recent rate is the lowest rate of three consecutive time spans. So a spike that lasts no longer than one span
 *   is ignored, and a new owner makes no prediction during its first two spans.
 * - The ages of a previous owner's outcomes are not known. They are assumed to have been written at the recent rate
 *   until this owner started, or faster if there are too many for that rate.
 * - If the recent rate is no higher than it was one retention period ago, the load is assumed to repeat the pattern of
 *   that period. For example, each daily peak is followed by a quiet night.
 */
import { TimeSeries } from './time-series.ts'

const spanMs = 600_000
const spanCount = 3
export const recentMs = spanCount * spanMs
/** Up to this ratio of the recent rate to the rate one retention period ago, the load is assumed to repeat. */
const repeatsFactorMax = 1.1
/** The number of points in time, spread over one TTL, for which the forecast is computed. */
const steps = 360

export class OutcomeForecast {
  readonly #retentionMs: number
  readonly #outcomeTtlMs: number
  readonly #startedAt: number
  readonly #recentSeries: TimeSeries
  readonly #ttlSeries: TimeSeries
  #ageMs = 0

  /** `outcomeTtlMs` is the longest time for which home stores an outcome. */
  constructor(retentionMs: number, outcomeTtlMs: number, now: number) {
    this.#retentionMs = retentionMs
    this.#outcomeTtlMs = outcomeTtlMs
    this.#startedAt = now
    this.#recentSeries = new TimeSeries(recentMs, now, 0)
    this.#ttlSeries = new TimeSeries(outcomeTtlMs + recentMs, now, 0)
  }

  /** `decided` is the total number of outcomes that this owner has produced. */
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

  /** Returns null if the number of outcomes will not grow from `stored` to `limit`. */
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

  /** Returns a function that predicts how many new outcomes are written within the next `ms` milliseconds. */
  #arriving(perMs: number): (ms: number) => number {
    const roundMs = this.#retentionMs
    const inRound = this.#ttlSeries.growthWithin(roundMs)
    const previousPerMs = (this.#ttlSeries.growthWithin(roundMs + recentMs) - inRound) / recentMs
    if (perMs > previousPerMs * repeatsFactorMax) return (ms) => perMs * ms
    return (ms) => Math.floor(ms / roundMs + 1) * inRound - this.#ttlSeries.growthWithin(roundMs - (ms % roundMs))
  }

  /** Returns a function that predicts how many of the current outcomes are still stored after `ms` milliseconds. */
  #remaining(stored: number, perMs: number): (ms: number) => number {
    const [outcomeTtlMs, ageMs] = [this.#outcomeTtlMs, this.#ageMs]
    const inherited = Math.max(0, stored - this.#ttlSeries.growthWithin(outcomeTtlMs))
    const inheritedPerMs = ageMs < outcomeTtlMs ? Math.max(perMs, inherited / (outcomeTtlMs - ageMs)) : 0
    const youngerThan = (ms: number): number => this.#ttlSeries.growthWithin(ms) + Math.max(0, ms - ageMs) * inheritedPerMs
    // If outcomes older than their TTL are still stored, something prevents them from expiring, so assume that they stay.
    const overdue = Math.max(0, stored - youngerThan(outcomeTtlMs))
    return (ms) => Math.min(stored, overdue + youngerThan(outcomeTtlMs - ms))
  }
}
