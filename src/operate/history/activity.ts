/** Computes the owner's recent activity. The hot keys and the latencies of each command are computed only on request. */
import type { Activity, CommandActivity } from '../../link/history-contract.ts'
import type { RecentCosts } from '../../owner/batch/cost-accounting.ts'
import { rounded } from '../../std/text/format.ts'
import type { HistoryRecorder } from './recorder.ts'

const windowMs = 60_000
export const hotKeysMax = 10

export function activityOf(recorder: HistoryRecorder, costs: RecentCosts, after: number): Omit<Activity, 'queries'> {
  const { recent, samples, startedAt } = recorder
  const now = performance.now()
  const keys = new Map<string, number>()
  const latencies = new Map<string, number[]>()
  let total = 0
  recent.forEachSince(now - windowMs, (command, key, ms) => {
    total += 1
    keys.set(key, (keys.get(key) ?? 0) + 1)
    if (latencies.get(command)?.push(ms) === undefined) latencies.set(command, [ms])
  })
  // At a high rate, the kept commands cover only a fraction of a second. A young owner's rates are taken over at least a second.
  const seconds = Math.max(Date.now() - startedAt < 1_000 ? 1_000 : 1, Math.min(windowMs, now - recent.completeSince)) / 1_000
  const hotKeys = mostFrequent(keys).map(([key, count]) => ({ key, share: count / total, perSecond: rounded(count / seconds) }))

  const rates = samples.ratesByName(now)
  const costByName = new Map(costs.commands.map((cost) => [cost.command, cost]))
  const commands = [...new Set([...costByName.keys(), ...rates.keys()])].map((command): CommandActivity => {
    const { ms = 0, attempts = 0 } = costByName.get(command) ?? {}
    const sorted = Float64Array.from(latencies.get(command) ?? []).sort()
    const percentile = (fraction: number): number | null => roundedOrNull(sorted[Math.ceil(sorted.length * fraction) - 1] ?? null)
    return {
      command,
      perSecond: rounded(rates.get(command) ?? 0),
      share: Math.min(1, ms / costs.overMs),
      handlerMs: rounded(ms / Math.max(1, attempts)),
      p50Ms: percentile(0.5),
      p99Ms: percentile(0.99),
      performMs: roundedOrNull(recorder.performMsOf(command)),
    }
  })
  return { startedAt, now: Date.now(), samples: samples.after(after), hotKeys, commands }
}

const roundedOrNull = (value: number | null): number | null => (value === null ? null : rounded(value))

/** Selects without sorting all keys. Most keys occur once, and these are left out. */
function mostFrequent(counts: ReadonlyMap<string, number>): [key: string, count: number][] {
  const top: [string, number][] = []
  counts.forEach((count, key) => {
    if (count <= (top[hotKeysMax - 1]?.[1] ?? 1)) return
    top.push([key, count])
    top.sort((a, b) => b[1] - a[1]).splice(hotKeysMax)
  })
  return top
}
