/**
 * How near an owner is to each limit (limits.ts), so that no refusal comes unannounced.
 *
 *   far ──used up to its mark, or reached within warnsAheadMs──> near ──clearly short of both──> far
 */
import type { Limits } from '../../app/options.ts'
import type { Home, HomeSpace } from '../../home/contract.ts'
import { type Finding, finding } from '../../link/finding-contract.ts'
import type { LimitVitals } from '../../link/health-contract.ts'
import { type HomeKind, lifeMsOf, outcomeCosts } from '../../models/storage.ts'
import { formatElapsed, pluralize } from '../../std/text/format.ts'
import { memoryBytes } from '../../std/os/machine.ts'
import type { Load } from '../admission/admission-control.ts'
import type { Sighting } from '../health/problem-log.ts'
import { carried, diskForOutcomes } from './sustainable-rate.ts'
import { Forecast, recentMs } from './forecast.ts'
import { type RoomLimit, roomLimits, type Standing, type Use } from './limits.ts'
import { Trail } from './time-series.ts'

/** Long enough for a warning of the evening to be read in the morning. */
const warnsAheadMs = 12 * 3_600_000
/** A limit that is near stays so until it has a quarter more room, and time, than where it became near. */
const clearFactor = 1.25
const dayMs = 86_400_000
/** Growth over a shorter time may be that of one spike. */
const lastingMsMin = 3 * 3_600_000
/** While outcomes grow by more than this share, their bytes cannot be told from those that last. */
const steadyShareMax = 0.05
/** With fewer outcomes, the growth of home says nothing of what one costs. */
const measuredOutcomesMin = 10_000

export interface RoomSources {
  readonly limits: Limits
  readonly load: Load
  readonly home: Pick<Home, 'shared' | 'space'>
  readonly memory?: () => Standing['memory']
  readonly now?: () => number
}

interface Reading extends LimitVitals {
  readonly of: RoomLimit
  readonly use: Use
}

const ownMemory = (): Standing['memory'] => ({ usedBytes: process.memoryUsage.rss(), bytes: memoryBytes() })

export class RoomWatch {
  readonly #sources: Required<RoomSources>
  readonly #kind: HomeKind
  readonly #forecast: Forecast
  readonly #homeBytes: Trail
  /** Over a day, so that nights count. */
  readonly #day: { readonly bytes: Trail; readonly outcomes: Trail; readonly since: number }
  readonly #near = new Set<RoomLimit>()
  #space: HomeSpace | null

  constructor({ memory = ownMemory, now = () => performance.now(), ...sources }: RoomSources) {
    this.#sources = { ...sources, memory, now }
    this.#kind = sources.home.shared ? 'postgres' : 'sqlite'
    const retentionMs = sources.limits.outcomeRetentionMs
    this.#forecast = new Forecast(retentionMs, lifeMsOf(this.#kind, retentionMs), now())
    this.#space = sources.home.space?.() ?? null
    this.#homeBytes = new Trail(recentMs, now(), this.#space?.homeBytes ?? 0)
    const [bytes, outcomes] = [this.#space?.homeBytes ?? 0, sources.load.outcomes].map((value) => new Trail(dayMs, now(), value)) as [
      Trail,
      Trail,
    ]
    this.#day = { bytes, outcomes, since: now() }
  }

  /** Called every few seconds at least. */
  tick(): void {
    const { home, load, now } = this.#sources
    this.#space = home.space?.() ?? this.#space
    this.#forecast.note(now(), load.decided)
    this.#homeBytes.note(now(), this.#space?.homeBytes ?? 0)
    this.#day.bytes.note(now(), this.#space?.homeBytes ?? 0)
    this.#day.outcomes.note(now(), load.outcomes)
  }

  get vitals(): LimitVitals[] {
    return this.#read().map(({ of: _of, use: _use, ...vitals }) => vitals)
  }

  sight(): Sighting[] {
    return this.#read().flatMap((reading) => (reading.isNear ? [{ check: reading.of.check, explain: () => [this.#explain(reading)] }] : []))
  }

  /** Whether this machine is large enough for the usual rate, whatever the rate is now. */
  get carried(): Finding {
    const { load, limits, memory } = this.#sources
    const diskBytes = this.#space === null ? null : diskForOutcomes(this.#space, load.outcomes)
    return carried({ home: this.#kind, memoryBytes: memory().bytes, diskBytes }, limits)
  }

  #read(): Reading[] {
    const { load, limits, memory } = this.#sources
    const standing = {
      load,
      limits,
      memory: memory(),
      space: this.#space,
      outcomeBytes: this.#outcomeBytes(),
      lastingBytesPerMs: this.#lastingBytesPerMs(),
    }
    return roomLimits.flatMap((of) => {
      const use = of.use(standing)
      if (use === null) return []
      const byOutcomes = use.outcomesAtMax === undefined ? null : this.#forecast.msUntil(load.outcomes, use.outcomesAtMax)
      const soonestMs = Math.min(byOutcomes ?? Infinity, use.reachedInMs ?? Infinity)
      const reachedInMs = soonestMs === Infinity ? null : soonestMs
      const factor = this.#near.has(of) ? clearFactor : 1
      const isNear = use.max - use.used <= (use.max - use.warnsFrom) * factor || (reachedInMs ?? Infinity) <= warnsAheadMs * factor
      if (isNear) this.#near.add(of)
      else this.#near.delete(of)
      return [{ of, use, limit: of.name, share: use.used / use.max, reachedInMs, isNear }]
    })
  }

  /** Large results, and the rows that commands add, cost more than the model says. */
  #outcomeBytes(): number {
    const { decidedLately } = this.#forecast
    const measured = decidedLately < measuredOutcomesMin ? 0 : this.#homeBytes.growthWithin(recentMs) / decidedLately
    return Math.max(outcomeCosts[this.#kind].diskBytes, measured)
  }

  #lastingBytesPerMs(): number {
    const { bytes, outcomes, since } = this.#day
    const { load, now } = this.#sources
    for (let ms = Math.min(dayMs, now() - since); ms >= lastingMsMin; ms /= 2) {
      const more = outcomes.growthWithin(ms)
      if (more <= load.outcomes * steadyShareMax) return (bytes.growthWithin(ms) - more * outcomeCosts[this.#kind].diskBytes) / ms
    }
    return 0
  }

  #explain({ of, use: { used, max }, share, reachedInMs }: Reading): Finding {
    const { shown = (amount) => amount.toLocaleString('en-US'), atMax = 'new commands are refused' } = of
    const perSecond = Math.ceil(this.#forecast.perSecond)
    const when = reachedInMs
      ? ` At ${pluralize(perSecond, 'command')} a second, the limit is reached in ${formatElapsed(reachedInMs)}.`
      : ''
    const found = `${Math.floor(share * 100)}% of ${of.name} is used: ${shown(used)} of ${shown(max)}.${when} At the limit, ${atMax}.`
    const details = { limit: of.name, used, max, ...(reachedInMs !== null && { reachedInMs: Math.round(reachedInMs), perSecond }) }
    return finding(of.check, share >= 1 ? 'error' : 'warn', found, of.remedy, details)
  }
}
