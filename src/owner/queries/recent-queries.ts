/** Sums up the calls of each query over the last 50 to 60 seconds. All times are on the monotonic clock. */
import type { QueryActivity } from '../../link/history-contract.ts'
import { rounded } from '../history/activity-samples.ts'

const periodMs = 10_000
const periodsMax = 6

interface Period {
  readonly index: number
  calls: number
  failed: number
  totalMs: number
  maxMs: number
}

export class RecentQueries {
  /** The periods of each query, newest first. */
  readonly #periods = new Map<string, Period[]>()
  readonly #startedAt: number

  constructor(now: number) {
    this.#startedAt = now
  }

  record(query: string, now: number, ms: number, ok: boolean): void {
    const index = Math.floor(now / periodMs)
    const periods = this.#periods.get(query) ?? []
    let period = periods[0]
    if (period?.index !== index) {
      period = { index, calls: 0, failed: 0, totalMs: 0, maxMs: 0 }
      this.#periods.set(query, [period, ...periods].slice(0, periodsMax))
    }
    period.calls += 1
    period.totalMs += ms
    if (ms > period.maxMs) period.maxMs = ms
    if (!ok) period.failed += 1
  }

  /** Returns the slowest query first. */
  list(now: number): QueryActivity[] {
    const first = Math.floor(now / periodMs) - periodsMax + 1
    const seconds = Math.max(1, (now - Math.max(this.#startedAt, first * periodMs)) / 1_000)
    const queries = [...this.#periods].flatMap(([query, all]): QueryActivity[] => {
      const periods = all.filter(({ index }) => index >= first)
      if (periods.length === 0) return []
      const sum = (name: 'calls' | 'failed' | 'totalMs'): number => periods.reduce((total, period) => total + period[name], 0)
      const maxMs = rounded(Math.max(...periods.map((period) => period.maxMs)))
      return [
        { query, perSecond: rounded(sum('calls') / seconds), meanMs: rounded(sum('totalMs') / sum('calls')), maxMs, failed: sum('failed') },
      ]
    })
    return queries.sort((a, b) => b.meanMs - a.meanMs)
  }
}
