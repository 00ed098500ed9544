/** The metrics of the live queries in one edge. */
import { Gauge, type Registry } from 'prom-client'
import { Histograms } from './counters-and-histograms.ts'

const lagBounds = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30]
/** The longest lag is that of the current period and the previous period. */
const periodMs = 10_000

interface Group {
  readonly query: string
  /** The number of watchers of one key. */
  readonly size: number
}

/** Registers the metrics, and returns the function that records a lag. */
export function addWatchMetrics(registry: Registry, groups: () => Iterable<Group>): (query: string, ms: number, now: number) => void {
  const common = { labelNames: ['query'], registers: [registry] }
  const addSum = (name: string, help: string, countOf: (group: Group) => number): Gauge =>
    new Gauge({
      name,
      help,
      ...common,
      collect() {
        this.reset()
        for (const group of groups()) this.inc({ query: group.query }, countOf(group))
      },
    })
  addSum('headrace_watchers', 'Open streams of live queries.', ({ size }) => size)
  addSum('headrace_watched_keys', 'Keys that have watchers. Each edge counts its own keys.', () => 1)

  let period = 0
  let [previous, current] = [new Map<string, number>(), new Map<string, number>()]
  const rotate = (now: number): void => {
    const index = Math.floor(now / periodMs)
    if (index === period) return
    previous = index === period + 1 ? current : new Map()
    current = new Map()
    period = index
  }
  new Gauge({
    name: 'headrace_watch_lag_max_seconds',
    help: 'The longest lag of a watcher in the last 10 to 20 seconds.',
    aggregator: 'max',
    ...common,
    collect() {
      this.reset()
      rotate(performance.now())
      for (const [query, ms] of [...previous, ...current]) this.set({ query }, Math.max(ms, previous.get(query) ?? 0) / 1_000)
    },
  })
  const help = 'Time from a commit until a watcher is sent a result that includes the commit.'
  const lags = new Histograms(registry, 'headrace_watch_lag_seconds', help, ['query'], lagBounds)
  return (query, ms, now) => {
    lags.observe(ms / 1_000, query)
    rotate(now)
    if (ms >= (current.get(query) ?? 0)) current.set(query, ms)
  }
}
