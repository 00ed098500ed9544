/**
 * Metrics of the cache of an app's queries: what it counts of itself, taken
 * over at each scrape, and the time of its loads, told when they end.
 */
import { Gauge, type Registry } from 'prom-client'
import { listen } from '../std/diagnostics.ts'
import { Counters, Histograms } from './series.ts'

/** What a cache counts of itself, as far as it is shown here. All but the last six only grow. */
export interface CacheFigures {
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
  /** Takes over what the cache has counted; without figures, the gauges of the cache are left out. */
  show(figures: CacheFigures | undefined): void
  close(): void
}

/** A counter, its label if it has one, and what it counts. */
type Counted = readonly [Counters, string | null, (figures: CacheFigures) => number]

export function listenToCache(registry: Registry, app: string, durations: readonly number[]): CacheMetrics {
  const counters = (name: string, help: string, labels: readonly string[] = []): Counters => new Counters(registry, name, help, labels)
  const gauge = (name: string, help: string): Gauge => new Gauge({ name, help, registers: [registry] })

  const hits = counters(
    'headrace_cache_hits_total',
    'Queries served from the cache, by tier: l1 is this process, shared is the shared store.',
    ['tier'],
  )
  const avoided = 'Queries served without their own load: hits in either tier, and queries that joined a load in progress.'
  const storeCalls = counters(
    'headrace_cache_store_failures_total',
    'Calls to the shared store that failed or timed out, and calls skipped while the store was unavailable.',
    ['what'],
  )
  const counted: readonly Counted[] = [
    [hits, 'l1', (figures) => figures.hits],
    [hits, 'shared', (figures) => figures.sharedHits],
    [counters('headrace_cache_misses_total', 'Queries that found no fresh result in this process.'), null, (figures) => figures.misses],
    [counters('headrace_cache_joined_loads_total', 'Misses that joined a load in progress.'), null, (figures) => figures.joined],
    [counters('headrace_cache_loads_avoided_total', avoided), null, ({ hits: l1, sharedHits, joined }) => l1 + sharedHits + joined],
    [counters('headrace_cache_stale_served_total', 'Queries served with a stale value.'), null, (figures) => figures.stale],
    [counters('headrace_cache_early_loads_total', 'Loads started before the cached value expired.'), null, (figures) => figures.early],
    [
      counters('headrace_cache_repeated_loads_total', 'Loads repeated because the version they read was below the floor.'),
      null,
      (figures) => figures.repeats,
    ],
    [
      counters('headrace_cache_refused_fills_total', 'Load results that were not cached because a write happened during the load.'),
      null,
      (figures) => figures.refusedFills,
    ],
    [
      counters('headrace_cache_floors_raised_total', 'Floors raised by commands that invalidated cached results.'),
      null,
      (figures) => figures.raises,
    ],
    [counters('headrace_cache_dropped_total', 'Values dropped without a version.'), null, (figures) => figures.cuts],
    [
      counters(
        'headrace_cache_flushes_total',
        'Times that the whole cache was flushed because invalidation messages may have been missed.',
      ),
      null,
      (figures) => figures.flushes,
    ],
    [counters('headrace_cache_evictions_total', 'Values evicted to free space.'), null, (figures) => figures.evictions],
    [counters('headrace_cache_too_large_total', 'Values not cached because they were too large.'), null, (figures) => figures.tooLarge],
    [storeCalls, 'failed', (figures) => figures.storeErrors],
    [storeCalls, 'skipped', (figures) => figures.storeSkipped],
  ]
  const seen = counted.map(() => 0)
  const gauges: readonly (readonly [Gauge, (figures: CacheFigures) => number])[] = [
    [gauge('headrace_cache_entries', 'Values cached in this process.'), (figures) => figures.entries],
    [gauge('headrace_cache_bytes', 'Approximate size of the values cached in this process.'), (figures) => figures.bytes],
    [gauge('headrace_cache_entries_max', 'Maximum number of values cached in this process.'), (figures) => figures.entriesMax],
    [gauge('headrace_cache_bytes_max', 'Maximum total size of the values cached in this process.'), (figures) => figures.bytesMax],
    [gauge('headrace_cache_loads_under_way', 'Loads in progress.'), (figures) => figures.loading],
    [gauge('headrace_cache_waiters', 'Queries that wait for a load.'), (figures) => figures.waiting],
  ]
  const loads = counters('headrace_cache_loads_total', 'Finished loads: the reads that the cache passed on to the databases.', ['ok'])
  const time = new Histograms(registry, 'headrace_cache_load_duration_seconds', 'Duration of a load.', ['ok'], durations)
  return {
    show(figures) {
      for (const [metric, read] of gauges) {
        if (figures === undefined) metric.remove()
        else metric.set(read(figures))
      }
      if (figures === undefined) return
      for (const [place, [metric, label, read]] of counted.entries()) {
        const value = read(figures)
        const before = seen[place] ?? 0
        // A cache that was made anew counts from 0.
        metric.add(value >= before ? value - before : value, ...(label === null ? [] : [label]))
        seen[place] = value
      }
    },
    close: listen('headrace:cache-load', ({ cache, ms, ok }) => {
      if (cache !== app) return
      loads.add(1, String(ok))
      time.observe(ms / 1_000, String(ok))
    }),
  }
}
