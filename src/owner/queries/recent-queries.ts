/** Sums up the calls of each query over the last 50 to 60 seconds. All times are on the monotonic clock. */
import type { QueryActivity } from '../../link/history-contract.ts'
import { RollingWindow } from '../../std/collections/rolling-window.ts'
import { rounded } from '../../std/text/format.ts'

const noCalls = () => ({ calls: 0, failed: 0, totalMs: 0, maxMs: 0 })
type Calls = ReturnType<typeof noCalls>

export class RecentQueries {
  readonly #window: RollingWindow<Map<string, Calls>>

  constructor(now: number) {
    this.#window = new RollingWindow(10_000, 6, now, () => new Map())
  }

  record(query: string, now: number, ms: number, ok: boolean): void {
    add(this.#window.at(now).getOrInsertComputed(query, noCalls), { calls: 1, failed: ok ? 0 : 1, totalMs: ms, maxMs: ms })
  }

  /** Returns the slowest query first. */
  list(now: number): QueryActivity[] {
    const { periods, overMs } = this.#window.read(now)
    const seconds = Math.max(1, overMs / 1_000)
    const sums = new Map<string, Calls>()
    for (const period of periods) for (const [query, calls] of period) add(sums.getOrInsertComputed(query, noCalls), calls)
    return [...sums]
      .map(([query, { calls, failed, totalMs, maxMs }]) => ({
        query,
        perSecond: rounded(calls / seconds),
        meanMs: rounded(totalMs / calls),
        maxMs: rounded(maxMs),
        failed,
      }))
      .sort((a, b) => b.meanMs - a.meanMs)
  }
}

function add(sum: Calls, { calls, failed, totalMs, maxMs }: Calls): void {
  sum.calls += calls
  sum.failed += failed
  sum.totalMs += totalMs
  sum.maxMs = Math.max(sum.maxMs, maxMs)
}
