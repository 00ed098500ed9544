/** The statistics of a cache. All fields are counters that only increase, except for the gauges at the end. */
export interface CacheStats {
  /** The number of gets that found a fresh value in the in-process tier (L1). */
  hits: number
  /** The number of gets that had to wait for a value, or that returned a stale value. */
  misses: number
  /** The number of misses that joined an in-flight load instead of starting a new load. */
  joined: number
  /** The number of values that were served from the shared store. */
  sharedHits: number
  /** The number of calls to the user's load function. `loadErrors` counts the calls that failed. */
  loads: number
  loadErrors: number
  /** The number of loads that were repeated because they read a version below the key's version floor. */
  repeats: number
  /** The number of load results that were not stored because an invalidation arrived during the load. */
  refusedFills: number
  /** The number of stale values that were served. */
  stale: number
  /** The number of probabilistic early refreshes: loads that started before the cached value expired. */
  early: number
  /** The number of invalidations that raised a version floor. `cuts` counts the invalidations without a version, which drop values. */
  raises: number
  cuts: number
  /** The number of times that the in-process tier (L1) was emptied, because invalidation messages may have been missed. */
  flushes: number
  /** The number of entries that were evicted from the in-process tier (L1) to free space. */
  evictions: number
  /** The number of values that were too large for the in-process tier (L1) or the shared store. */
  tooLarge: number
  /**
   * The number of calls to the shared store that failed or timed out. `storeSkipped` counts the calls skipped while the
   * store was unavailable.
   */
  storeErrors: number
  storeSkipped: number
  /** Gauges: the current number of entries and bytes in the in-process tier (L1), of in-flight loads, and of waiting gets. */
  entries: number
  bytes: number
  loading: number
  waiting: number
  /** The capacity of the in-process tier (L1), in entries and in bytes. */
  entriesMax: number
  bytesMax: number
}

export function newStats(): CacheStats {
  return {
    hits: 0,
    misses: 0,
    joined: 0,
    sharedHits: 0,
    loads: 0,
    loadErrors: 0,
    repeats: 0,
    refusedFills: 0,
    stale: 0,
    early: 0,
    raises: 0,
    cuts: 0,
    flushes: 0,
    evictions: 0,
    tooLarge: 0,
    storeErrors: 0,
    storeSkipped: 0,
    entries: 0,
    bytes: 0,
    loading: 0,
    waiting: 0,
    entriesMax: 0,
    bytesMax: 0,
  }
}
