/** Reads the watchers of a node from the metrics of its edges, for GET /admin/watchers. */
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { QueryWatchers } from '../console/contract.ts'
import type { Edge } from '../edge.ts'

interface Metric {
  readonly name: string
  readonly values: readonly { readonly value: number; readonly labels: { readonly query: string } }[]
}

/**
 * Lists the queries that have watchers, the most watched first. Throws 'not-ready' if the other processes do not
 * respond, because the figures of one edge would look like those of the whole node.
 */
export async function listWatchers(edge: Edge): Promise<QueryWatchers[]> {
  const lists = await withTimeout(Promise.all([edge.metricsJson(), edge.link.operations.metrics()]), edge.limits.statusTimeoutMs)
  if (lists === timedOut) throw new HeadraceError('not-ready')
  const metrics = lists.flatMap((list) => JSON.parse(list) as Metric[])

  const byQuery = (name: string, combine: (a: number, b: number) => number): Map<string, number> => {
    const combined = new Map<string, number>()
    for (const { labels, value } of metrics.flatMap((metric) => (metric.name === name ? metric.values : [])))
      combined.set(labels.query, combine(combined.get(labels.query) ?? 0, value))
    return combined
  }
  const lagSeconds = byQuery('headrace_watch_lag_max_seconds', Math.max)
  return [...byQuery('headrace_watchers', (a, b) => a + b)]
    .map(([query, watchers]) => ({ query, watchers, lagMaxMs: (lagSeconds.get(query) ?? 0) * 1_000 }))
    .filter(({ watchers }) => watchers > 0)
    .sort((a, b) => b.watchers - a.watchers)
}
