/**
 * Monitors how close the owner is to each limit in limits.ts, so that operators are warned before commands are refused.
 * Each limit is either far or near:
 *
 *   far ───usage reaches warnsFrom, or the limit is predicted within warnsAheadMs──> near
 *   near ──clearly below both thresholds (clearFactor)─────────────────────────────> far
 *
 * The *permanent growth* of home comes from rows that never expire.
 */
import type { Limits } from '../../app/options.ts'
import type { Home, HomeSpace } from '../../home/contract.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import type { LimitMetrics } from '../../link/health-contract.ts'
import { type HomeKind, effectiveRetentionMs, outcomeCosts } from '../models/outcome-storage-costs.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import { memoryBytes } from '../../std/os/machine.ts'
import type { AdmissionControl } from '../../owner/admission/admission-control.ts'
import type { DetectedProblem } from '../doctor/problem-log.ts'
import { checkSustainableRate, diskForOutcomes } from './sustainable-rate.ts'
import { OutcomeForecast, recentMs } from './outcome-forecast.ts'
import { type CapacityLimit, capacityLimits, type CapacitySnapshot, type Usage } from './limits.ts'
import { TimeSeries } from './time-series.ts'

/** Long enough that a warning from the evening can be read the next morning. */
const warnsAheadMs = 12 * 3_600_000
/** A warning ends only when both the remaining capacity and the predicted time are this far above their thresholds. */
const clearFactor = 1.25
const dayMs = 86_400_000
/** Growth over a shorter period may come from a single spike. */
const permanentGrowthMsMin = 3 * 3_600_000
/** If the number of outcomes grows by a larger share, their disk space cannot be told from the permanent growth. */
const steadyShareMax = 0.05
/** With fewer recent outcomes, the growth of home does not show the disk space per outcome. */
const measuredOutcomesMin = 10_000

export interface CapacitySources {
  readonly limits: Limits
  readonly admission: AdmissionControl
  readonly home: Pick<Home, 'shared' | 'space'>
  readonly memory?: () => CapacitySnapshot['memory']
  readonly now?: () => number
}

interface Reading extends LimitMetrics {
  readonly definition: CapacityLimit
  readonly usage: Usage
}

const processMemory = (): CapacitySnapshot['memory'] => ({ usedBytes: process.memoryUsage.rss(), bytes: memoryBytes() })

export class CapacityMonitor {
  readonly #sources: Required<CapacitySources>
  readonly #kind: HomeKind
  readonly #forecast: OutcomeForecast
  readonly #homeBytes: TimeSeries
  /** Covers a whole day, so that it includes the night hours with little traffic. */
  readonly #day: { readonly bytes: TimeSeries; readonly outcomes: TimeSeries; readonly since: number }
  readonly #nearLimits = new Set<CapacityLimit>()
  #space: HomeSpace | null

  constructor({ memory = processMemory, now = () => performance.now(), ...sources }: CapacitySources) {
    this.#sources = { ...sources, memory, now }
    this.#kind = sources.home.shared ? 'postgres' : 'sqlite'
    const retentionMs = sources.limits.outcomeRetentionMs
    this.#forecast = new OutcomeForecast(retentionMs, effectiveRetentionMs(this.#kind, retentionMs), now())
    this.#space = sources.home.space?.() ?? null
    this.#homeBytes = new TimeSeries(recentMs, now(), this.#space?.homeBytes ?? 0)
    const [bytes, outcomes] = [this.#space?.homeBytes ?? 0, sources.admission.outcomes].map(
      (value) => new TimeSeries(dayMs, now(), value),
    ) as [TimeSeries, TimeSeries]
    this.#day = { bytes, outcomes, since: now() }
  }

  /** Must be called at least every few seconds. */
  tick(): void {
    const { home, admission, now } = this.#sources
    this.#space = home.space?.() ?? this.#space
    this.#forecast.record(now(), admission.decided)
    this.#homeBytes.record(now(), this.#space?.homeBytes ?? 0)
    this.#day.bytes.record(now(), this.#space?.homeBytes ?? 0)
    this.#day.outcomes.record(now(), admission.outcomes)
  }

  get healthMetrics(): LimitMetrics[] {
    return this.#read().map(({ definition: _definition, usage: _usage, ...metrics }) => metrics)
  }

  detect(): DetectedProblem[] {
    return this.#read().flatMap((reading) =>
      reading.isNear ? [{ check: reading.definition.check, explain: () => [this.#explain(reading)] }] : [],
    )
  }

  /** The current rate does not affect this finding (see `sustainable-rate.ts`). */
  get sustainableRateFinding(): Finding {
    const { admission, limits, memory } = this.#sources
    const diskBytes = this.#space === null ? null : diskForOutcomes(this.#space, admission.outcomes)
    return checkSustainableRate({ home: this.#kind, memoryBytes: memory().bytes, diskBytes }, limits)
  }

  #read(): Reading[] {
    const { admission, limits, memory } = this.#sources
    const snapshot = {
      admission,
      limits,
      memory: memory(),
      space: this.#space,
      outcomeBytes: this.#outcomeBytes(),
      permanentBytesPerMs: this.#permanentBytesPerMs(),
    }
    return capacityLimits.flatMap((definition) => {
      const usage = definition.measure(snapshot)
      if (usage === null) return []
      const byOutcomes = usage.outcomesAtMax === undefined ? null : this.#forecast.msUntil(admission.outcomes, usage.outcomesAtMax)
      const soonestMs = Math.min(byOutcomes ?? Infinity, usage.reachedInMs ?? Infinity)
      const reachedInMs = soonestMs === Infinity ? null : soonestMs
      const factor = this.#nearLimits.has(definition) ? clearFactor : 1
      const isNear = usage.max - usage.used <= (usage.max - usage.warnsFrom) * factor || (reachedInMs ?? Infinity) <= warnsAheadMs * factor
      if (isNear) this.#nearLimits.add(definition)
      else this.#nearLimits.delete(definition)
      return [{ definition, usage, limit: definition.name, share: usage.used / usage.max, reachedInMs, isNear }]
    })
  }

  /** The higher of the model's and the measured value, because the model lacks large results and the rows that commands add. */
  #outcomeBytes(): number {
    const { recentOutcomes } = this.#forecast
    const measured = recentOutcomes < measuredOutcomesMin ? 0 : this.#homeBytes.growthWithin(recentMs) / recentOutcomes
    return Math.max(outcomeCosts[this.#kind].diskBytes, measured)
  }

  #permanentBytesPerMs(): number {
    const { bytes, outcomes, since } = this.#day
    const { admission, now } = this.#sources
    for (let ms = Math.min(dayMs, now() - since); ms >= permanentGrowthMsMin; ms /= 2) {
      const more = outcomes.growthWithin(ms)
      if (more <= admission.outcomes * steadyShareMax) return (bytes.growthWithin(ms) - more * outcomeCosts[this.#kind].diskBytes) / ms
    }
    return 0
  }

  #explain({ definition, usage: { used, max }, share, reachedInMs }: Reading): Finding {
    const { format = (amount) => amount.toLocaleString('en-US'), atMax = 'new commands are refused' } = definition
    const perSecond = Math.ceil(this.#forecast.perSecond)
    const when = reachedInMs
      ? ` At ${pluralize(perSecond, 'command')} a second, the limit is reached in ${formatElapsed(reachedInMs)}.`
      : ''
    const found = `${Math.floor(share * 100)}% of ${definition.name} is used: ${format(used)} of ${format(max)}.${when} At the limit, ${atMax}.`
    const details = { limit: definition.name, used, max, ...(reachedInMs !== null && { reachedInMs: Math.round(reachedInMs), perSecond }) }
    return finding(definition.check, share >= 1 ? 'error' : 'warn', found, definition.remedy, details)
  }
}
