/**
 * Metrics of an app's query cache. The cache's own counters are copied at each scrape. The duration of each load is
 * recorded when the load finishes.
 */
import { Gauge, type Registry } from 'prom-client'
import { listen } from '../../std/diagnostics.ts'
import { Counters, Histograms } from './counters-and-histograms.ts'

/** The last six fields are gauges, and the other fields are counters. */
export interface CacheStats {
  readonly hits: number
  readonly misses: number
  readonly joined: number
  readonly sharedHits: number
  readonly repeats: number
  readonly refusedFills: number
  readonly stale: number
  readonly early: number
  readonly raises: number
  readonly cuts: number
  readonly flushes: number
  readonly evictions: number
  readonly tooLarge: number
  readonly storeErrors: number
  readonly storeSkipped: number
  readonly entries: number
  readonly bytes: number
  readonly entriesMax: number
  readonly bytesMax: number
  readonly loading: number
  readonly waiting: number
}

export interface CacheMetrics {
  /** Without `stats`, the cache's gauges are omitted from the scrape. */
  update(stats: CacheStats | undefined, isTotal?: boolean): void
  close(): void
}

/** A counter, its label value (null if it has no label), and a function that reads its value from the cache statistics. */
type CounterMapping = readonly [Counters, string | null, (stats: CacheStats) => number]

export function listenToCache(registry: Registry, app: string, durations: readonly number[]): CacheMetrics {
  const counters = (name: string, help: string, labels: readonly string[] = []): Counters => new Counters(registry, name, help, labels)
  const gauge = (name: string, help: string): Gauge => new Gauge({ name, help, registers: [registry] })

  const hits = counters(
    'headrace_cache_hits_total',
    'Queries served from the cache, by tier: l1 is this process, shared is the shared store.',
    ['tier'],
  )
  const avoidedHelp = 'Queries served without their own load: hits in either tier, and queries that joined a load in progress.'
  const storeCalls = counters(
    'headrace_cache_store_failures_total',
    'Calls to the shared store that failed or timed out, and calls skipped while the store was unavailable.',
    ['what'],
  )
  const mappings: readonly CounterMapping[] = [
    [hits, 'l1', (stats) => stats.hits],
    [hits, 'shared', (stats) => stats.sharedHits],
    [counters('headrace_cache_misses_total', 'Queries that found no fresh result in this process.'), null, (stats) => stats.misses],
    [counters('headrace_cache_joined_loads_total', 'Misses that joined a load in progress.'), null, (stats) => stats.joined],
    [counters('headrace_cache_loads_avoided_total', avoidedHelp), null, ({ hits: l1, sharedHits, joined }) => l1 + sharedHits + joined],
    [counters('headrace_cache_stale_served_total', 'Queries served with a stale value.'), null, (stats) => stats.stale],
    [counters('headrace_cache_early_loads_total', 'Loads started before the cached value expired.'), null, (stats) => stats.early],
    [
      counters('headrace_cache_repeated_loads_total', 'Loads repeated because the version they read was below the floor.'),
      null,
      (stats) => stats.repeats,
    ],
    [
      counters('headrace_cache_refused_fills_total', 'Load results that were not cached because a write happened during the load.'),
      null,
      (stats) => stats.refusedFills,
    ],
    [
      counters('headrace_cache_floors_raised_total', 'Floors raised by commands that invalidated cached results.'),
      null,
      (stats) => stats.raises,
    ],
    [counters('headrace_cache_dropped_total', 'Values dropped without a version.'), null, (stats) => stats.cuts],
    [
      counters(
        'headrace_cache_flushes_total',
        'Times that the whole cache was flushed because invalidation messages may have been missed.',
      ),
      null,
      (stats) => stats.flushes,
    ],
    [counters('headrace_cache_evictions_total', 'Values evicted to free space.'), null, (stats) => stats.evictions],
    [counters('headrace_cache_too_large_total', 'Values not cached because they were too large.'), null, (stats) => stats.tooLarge],
    [storeCalls, 'failed', (stats) => stats.storeErrors],
    [storeCalls, 'skipped', (stats) => stats.storeSkipped],
  ]
  const previous = mappings.map(() => 0)
  const gauges: readonly (readonly [Gauge, (stats: CacheStats) => number])[] = [
    [gauge('headrace_cache_entries', 'Values cached in this process.'), (stats) => stats.entries],
    [gauge('headrace_cache_bytes', 'Approximate size of the values cached in this process.'), (stats) => stats.bytes],
    [gauge('headrace_cache_entries_max', 'Maximum number of values cached in this process.'), (stats) => stats.entriesMax],
    [gauge('headrace_cache_bytes_max', 'Maximum total size of the values cached in this process.'), (stats) => stats.bytesMax],
    [gauge('headrace_cache_loads_under_way', 'Loads in progress.'), (stats) => stats.loading],
    [gauge('headrace_cache_waiters', 'Queries that wait for a load.'), (stats) => stats.waiting],
  ]
  const loads = counters('headrace_cache_loads_total', 'Finished loads: the reads that the cache passed on to the databases.', ['ok'])
  const time = new Histograms(registry, 'headrace_cache_load_duration_seconds', 'Duration of a load.', ['ok'], durations)
  return {
    update(stats, isTotal = false) {
      for (const [metric, read] of gauges) {
        if (stats === undefined) metric.remove()
        else metric.set(read(stats))
      }
      if (stats === undefined) return
      for (const [index, [metric, label, read]] of mappings.entries()) {
        const value = read(stats)
        const before = previous[index] ?? 0
        // If a counter is smaller than at the previous scrape, the cache was recreated and has started counting from 0.
        // A total of several caches is also smaller after a partition has left the node, and the remaining count is not new.
        metric.add(value >= before ? value - before : isTotal ? 0 : value, ...(label === null ? [] : [label]))
        previous[index] = value
      }
    },
    close: listen('headrace:cache-load', ({ cache, ms, ok }) => {
      if (cache !== app) return
      loads.add(1, String(ok))
      time.observe(ms / 1_000, String(ok))
    }),
  }
}
