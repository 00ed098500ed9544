/** The cache of a node in a run of queries: what was measured at the node, and beside it what the model says. */
import { type DrawnKey, predictCache } from '../../models/cache.ts'
import type { CacheSample, Observation } from './metrics-poller.ts'

export interface CacheRun {
  /** Queries that were answered by the node. */
  readonly reads: number
  /** How often each key was read, and written by the commands of the run; null when there were too many keys to count. */
  readonly keyCounts: readonly KeyCounts[] | null
  /** How long an answer may stand; null when the query is not cached. */
  readonly ttlMs: number | null
}

export interface KeyCounts {
  readonly reads: number
  /** Commands whose input has this key; 0 everywhere when that cannot be told. */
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
  /** Null when the model does not fit; `why` then says why. */
  readonly predicted: { readonly hitRatio: number; readonly loadsPerSecond: number; readonly loadsAvoidedPerSecond: number } | null
  readonly why: string | null
  /** Different keys that were asked for; null when they were too many to count. */
  readonly keys: number | null
  readonly ttlMs: number | null
  /** Answers that had room; null when nothing tells. */
  readonly room: number | null
}

/** When so many more or fewer were asked than this run asked for, somebody else asked too. */
const foreignReadsFractionMax = 0.02

/** `observation` is null when the node tells nothing of itself. */
export function cacheStatistics(observation: Observation | null, run: CacheRun): CacheStatistics {
  const { keyCounts, ttlMs, reads } = run
  const common = { keys: keyCounts === null ? null : keyCounts.filter((key) => key.reads > 0).length, ttlMs }
  const notMeasured = (why: string): CacheStatistics => ({ ...common, measured: null, predicted: null, room: null, why })
  if (observation === null) return notMeasured('The node reports nothing at /metrics, so its cache is not measured.')
  const { first, last } = observation
  if (first.process !== last.process)
    return notMeasured('The cache is not measured: the node restarted during the run, or several nodes share its address.')
  if (ttlMs === null) return notMeasured('The query has no key, so its answers are not cached: every read is a load.')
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
  // The same keys are taken to be there from an earlier run, as far as there are entries.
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
 * How often each key fell. A batch raises the floor of a key once, however many
 * of its commands write it: of B batches of b commands, those that have a key
 * with the share q of all writes are B·(1 - (1 - q)^b). Commands that were
 * rejected raise nothing: all together it is what was measured, at most.
 */
export function invalidationsPerKey(keyCounts: readonly KeyCounts[], floorsRaised: number, batches: number, commands: number): number[] {
  const writes = keyCounts.reduce((sum, key) => sum + key.writes, 0)
  const reads = keyCounts.reduce((sum, key) => sum + key.reads, 0)
  if (floorsRaised <= 0) return keyCounts.map(() => 0)
  // What the commands of others raise is not known by key: it is taken to follow the reads.
  if (writes === 0 || batches <= 0) return keyCounts.map((key) => (floorsRaised * key.reads) / reads)
  const commandsPerBatch = commands / batches
  const possible = keyCounts.map((key) => -batches * Math.expm1(commandsPerBatch * Math.log1p(-Math.min(key.writes / writes, 1 - 1e-12))))
  const sum = possible.reduce((total, value) => total + value, 0)
  return possible.map((value) => value * Math.min(1, floorsRaised / sum))
}

/** How many answers have room: by their number, and by their bytes at the size that they have now. */
function entryCapacity({ entries, bytes, entriesMax, bytesMax }: CacheSample): number {
  return entries === 0 || bytes === 0 ? entriesMax : Math.min(entriesMax, Math.floor(bytesMax / (bytes / entries)))
}
