/**
 * A model that predicts the hit ratio of a cache, and the number of times that values are loaded from the database,
 * during a test of a few seconds. The predictions are for comparison with measurements.
 *
 * Consider a key with λ reads and r invalidations per second, which occur independently, and a load time of s seconds.
 * After a load, the value stays cached until it is invalidated, for 1/r seconds on average. During that time, λ/r reads
 * are hits. The next read starts a load, and the λ·s reads that arrive meanwhile share that load. So, apart from the
 * key's very first read, these fractions of the reads start a load or are misses:
 *
 *   loads  1 / (1 + λ·s + λ/r)      misses  (1 + λ·s) / (1 + λ·s + λ/r)
 *
 * Each time to live that expires during the test adds one more load.
 *
 * If the cache cannot hold all keys, a key that receives the share p of all reads is cached for the share 1 - e^(-pT)
 * of the time. T is chosen so that these time shares add up to the capacity (Che, Tung and Wang, 2002). This formula
 * describes a least-recently-used policy. Headrace's cache retains hot keys better, so its hit ratio is a few
 * percentage points higher.
 */

export interface DrawnKey {
  readonly reads: number
  /** The number of times that a write invalidated the key. This may be a fraction if only the total for all keys is known. */
  readonly falls: number
}

export interface CacheRun {
  readonly keys: readonly DrawnKey[]
  readonly seconds: number
  /** The mean time to load a value from the database, in milliseconds. */
  readonly loadMs: number
  /** The share of the keys that are already cached when the load test begins. */
  readonly warmShare: number
  readonly capacity: number
  readonly ttlMs: number
}

export interface CachePrediction {
  /** The share of the reads that are cache hits, from 0 to 1. */
  readonly hitRatio: number
  /** The number of values that the cache loads from the database during the whole load test. */
  readonly loads: number
  /** The number of reads that were served without starting a database load. */
  readonly loadsAvoided: number
}

export function predictCache(run: CacheRun): CachePrediction {
  const requested = run.keys.filter(({ reads }) => reads > 0)
  const residentShare = residencyByReads(requested, run.capacity)
  let reads = 0
  let loads = 0
  let misses = 0
  for (const key of requested) {
    const prediction = predictKey(key, run, residentShare(key.reads))
    reads += key.reads
    loads += prediction.loads
    misses += prediction.misses
  }
  return { hitRatio: reads === 0 ? 0 : 1 - misses / reads, loads, loadsAvoided: reads - loads }
}

function predictKey(
  { reads, falls }: DrawnKey,
  { seconds, loadMs, ttlMs, warmShare }: CacheRun,
  residentShare: number,
): { readonly loads: number; readonly misses: number } {
  const perSecond = reads / seconds
  const joining = (perSecond * loadMs) / 1_000
  const hitsPerInvalidation = falls === 0 ? Infinity : reads / falls
  const reloaded = residentShare * (1 / (1 + joining + hitsPerInvalidation)) + (1 - residentShare) / (1 + joining)
  // A key that is invalidated often rarely stays cached long enough for its time to live to expire.
  const ttlSeconds = ttlMs / 1_000
  const survivalShare = Math.exp(-(falls / seconds) * ttlSeconds)
  const expirations = Math.max(0, Math.floor((seconds - 1 / perSecond) / (ttlSeconds + 1 / perSecond))) * survivalShare * residentShare
  const first = 1 - warmShare * residentShare
  const loads = Math.min(reads, first + (reads - 1) * reloaded + expirations)
  return { loads, misses: Math.min(reads, loads * (1 + joining)) }
}

/** Returns a function that maps the read count of a key to the share of the time for which that key is cached. */
function residencyByReads(keys: readonly DrawnKey[], capacity: number): (reads: number) => number {
  if (capacity >= keys.length) return () => 1
  const keysOf = new Map<number, number>()
  for (const { reads } of keys) keysOf.set(reads, (keysOf.get(reads) ?? 0) + 1)
  const residentKeys = (time: number): number => {
    let sum = 0
    for (const [reads, count] of keysOf) sum -= count * Math.expm1(-reads * time)
    return sum
  }
  // Use bisection to find T, the time that a key stays cached after its last read (Che's approximation). T = 1 is the time that
  // all of the modelled reads take together. So at the upper bound, T = 64, even a key that is read only once is almost always
  // cached.
  let [low, high] = [0, 64]
  for (let step = 0; step < 60; step++) {
    const middle = (low + high) / 2
    if (residentKeys(middle) < capacity) low = middle
    else high = middle
  }
  return (reads) => -Math.expm1(-reads * low)
}
