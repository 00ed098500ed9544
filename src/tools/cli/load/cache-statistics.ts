/**
 * Computes statistics of a node's cache during a load run with queries, and compares the node's measurements with the
 * predictions of the cache model (`cache/hit-ratio-model.ts`).
 *
 * A key's version floor is the lowest version that a cached value of the key may have. A write invalidates the key by
 * raising that floor.
 */
import { type DrawnKey, predictCache } from '../../../components/cache/hit-ratio-model.ts'
import type { CacheSample, Observation } from './metrics-poller.ts'

export interface CacheRun {
  /** The number of queries for which the node returned a successful response. */
  readonly reads: number
  /** How often the test read and wrote each key. Null if there were too many keys to count. */
  readonly keyCounts: readonly KeyCounts[] | null
  /** Null if the query is not cached. */
  readonly ttlMs: number | null
}

export interface KeyCounts {
  readonly reads: number
  /** The number of commands whose input contains this key's parameters. 0 for all keys if commands cannot be matched to keys. */
  readonly writes: number
}

export interface CacheStatistics {
  readonly measured: {
    readonly readsPerSecond: number
    readonly hitRatio: number
    readonly loadsPerSecond: number
    readonly loadsAvoidedPerSecond: number
    readonly loadMs: number
    readonly floorsRaisedPerSecond: number
    readonly evictions: number
  } | null
  /** Null if the model does not apply, in which case `why` has the reason. */
  readonly predicted: { readonly hitRatio: number; readonly loadsPerSecond: number; readonly loadsAvoidedPerSecond: number } | null
  readonly why: string | null
  /** The number of distinct keys that were queried. Null if there were too many keys to count. */
  readonly keys: number | null
  readonly ttlMs: number | null
  /** The number of query results that fit into the cache. Null if the cache was not measured. */
  readonly room: number | null
}

/**
 * If the node's count of reads differs from ours by more than this fraction, another client is assumed to have sent
 * queries too.
 */
const foreignReadsFractionMax = 0.02

/** `observation` is null if no metrics of the node are available. */
export function cacheStatistics(observation: Observation | null, run: CacheRun): CacheStatistics {
  const { keyCounts, ttlMs, reads } = run
  const common = { keys: keyCounts === null ? null : keyCounts.filter((key) => key.reads > 0).length, ttlMs }
  const notMeasured = (why: string): CacheStatistics => ({ ...common, measured: null, predicted: null, room: null, why })
  if (observation === null) return notMeasured('The node reports nothing at /metrics, so its cache is not measured.')
  const { first, last } = observation
  if (first.process !== last.process)
    return notMeasured('The cache is not measured: the node restarted during the run, or several nodes share its address.')
  if (ttlMs === null) return notMeasured('The query has no key and is not live, so its answers are not cached: every read is a load.')
  const seconds = (last.at - first.at) / 1_000
  const delta = (read: (cache: CacheSample) => number): number => read(last.cache) - read(first.cache)
  const gets = delta((cache) => cache.hits + cache.misses)
  const loads = delta((cache) => cache.loads)
  if (gets <= 0 || seconds <= 0) return notMeasured("The node's cache was not used in this run.")
  const loadMs = loads === 0 ? 0 : delta((cache) => cache.loadMs) / loads
  const measured = {
    readsPerSecond: gets / seconds,
    hitRatio: delta((cache) => cache.hits + cache.sharedHits) / gets,
    loadsPerSecond: loads / seconds,
    loadsAvoidedPerSecond: delta((cache) => cache.hits + cache.sharedHits + cache.joined) / seconds,
    loadMs,
    floorsRaisedPerSecond: delta((cache) => cache.floorsRaised) / seconds,
    evictions: delta((cache) => cache.evictions),
  }
  const capacity = entryCapacity(last.cache)
  const notPredicted = (why: string): CacheStatistics => ({ ...common, measured, predicted: null, room: capacity, why })
  if (Math.abs(gets - reads) > Math.max(10, reads * foreignReadsFractionMax))
    return notPredicted(
      `The node counted ${gets} reads, but this run counted ${reads}. Other clients sent queries too, or some responses were lost.`,
    )
  if (keyCounts === null) return notPredicted('The run queried too many different keys to count them.')
  const batches = last.batches - first.batches
  const invalidations = invalidationsPerKey(
    keyCounts,
    delta((cache) => cache.floorsRaised),
    batches,
    last.batchCommands - first.batchCommands,
  )
  const keys: DrawnKey[] = keyCounts.map(({ reads: keyReads }, index) => ({ reads: keyReads, falls: invalidations[index] as number }))
  // Assume that the entries that were cached before this load test come from an earlier test with the same keys.
  const warmShare = Math.min(1, first.cache.entries / Math.max(1, keys.length))
  const prediction = predictCache({ keys, seconds, loadMs, warmShare, capacity: Math.max(1, capacity), ttlMs })
  return {
    ...common,
    measured,
    room: capacity,
    why: null,
    predicted: {
      hitRatio: prediction.hitRatio,
      loadsPerSecond: prediction.loads / seconds,
      loadsAvoidedPerSecond: prediction.loadsAvoided / seconds,
    },
  }
}

/**
 * Estimates how often each key was invalidated.
 *
 * A batch invalidates a key once, no matter how many of its commands write the key. With B batches of b commands each,
 * a key that receives the fraction q of all writes is written in B·(1 - (1 - q)^b) batches. Rejected commands
 * invalidate nothing, so the estimates are scaled down if their sum exceeds the measured total.
 */
export function invalidationsPerKey(keyCounts: readonly KeyCounts[], floorsRaised: number, batches: number, commands: number): number[] {
  const writes = keyCounts.reduce((sum, key) => sum + key.writes, 0)
  const reads = keyCounts.reduce((sum, key) => sum + key.reads, 0)
  if (floorsRaised <= 0) return keyCounts.map(() => 0)
  // The keys that other clients invalidate are unknown. Assume that each key's share of invalidations equals its share of reads.
  if (writes === 0 || batches <= 0) return keyCounts.map((key) => (floorsRaised * key.reads) / reads)
  const commandsPerBatch = commands / batches
  const possible = keyCounts.map((key) => -batches * Math.expm1(commandsPerBatch * Math.log1p(-Math.min(key.writes / writes, 1 - 1e-12))))
  const sum = possible.reduce((total, value) => total + value, 0)
  return possible.map((value) => value * Math.min(1, floorsRaised / sum))
}

/** Returns how many results fit within both the entry limit and the byte limit, at the current average size of an entry. */
function entryCapacity({ entries, bytes, entriesMax, bytesMax }: CacheSample): number {
  return entries === 0 || bytes === 0 ? entriesMax : Math.min(entriesMax, Math.floor(bytesMax / (bytes / entries)))
}
