/**
 * What a cache hits in a run of some seconds, and what it leaves to the
 * database: to put beside what was measured.
 *
 * Of one key, λ reads and r falls a second, each at independent moments, a load
 * of s seconds: after a load it is there until it falls, for 1/r seconds on
 * average, in which λ/r reads hit; the next one loads, and the λ·s that come
 * meanwhile join it. So of the reads after the first
 *
 *   loads  1 / (1 + λ·s + λ/r)      misses  (1 + λ·s) / (1 + λ·s + λ/r)
 *
 * and one load more for each time to live that ends within the run.
 *
 * Where not all keys have room, a key with the share p of all reads is there for
 * the share 1 - e^(-pT) of the time, with T where these sum up to the room (Che,
 * Tung and Wang, 2002). That is what the least recently used policy keeps; the
 * cache here keeps the hot keys better, so it hits a few points more.
 */

export interface DrawnKey {
  /** How often it was asked for. */
  readonly reads: number
  /** How often a write made it old; may be a fraction, where only the sum is known. */
  readonly falls: number
}

export interface CacheRun {
  readonly keys: readonly DrawnKey[]
  readonly seconds: number
  /** Mean time of a load, in milliseconds. */
  readonly loadMs: number
  /** Share of the keys that are there when the run begins. */
  readonly warmShare: number
  /** Entries that fit. */
  readonly capacity: number
  readonly ttlMs: number
}

export interface CachePrediction {
  /** From 0 to 1. */
  readonly hitRatio: number
  /** What is left to the database, in the whole run. */
  readonly loads: number
  /** Reads that were answered without a load of their own. */
  readonly loadsAvoided: number
}

export function predictCache(run: CacheRun, residency = residencyByReads): CachePrediction {
  const requested = run.keys.filter(({ reads }) => reads > 0)
  const residentShare = residency(requested, run.capacity)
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
  // What falls often does not live long enough to end by its time.
  const ttlSeconds = ttlMs / 1_000
  const survivalShare = Math.exp(-(falls / seconds) * ttlSeconds)
  const expirations = Math.max(0, Math.floor((seconds - 1 / perSecond) / (ttlSeconds + 1 / perSecond))) * survivalShare * residentShare
  const first = 1 - warmShare * residentShare
  const loads = Math.min(reads, first + (reads - 1) * reloaded + expirations)
  return { loads, misses: Math.min(reads, loads * (1 + joining)) }
}

/** How much of the time a key is there, by how often it was read. */
function residencyByReads(keys: readonly DrawnKey[], capacity: number): (reads: number) => number {
  if (capacity >= keys.length) return () => 1
  const keysOf = new Map<number, number>()
  for (const { reads } of keys) keysOf.set(reads, (keysOf.get(reads) ?? 0) + 1)
  const residentKeys = (time: number): number => {
    let sum = 0
    for (const [reads, count] of keysOf) sum -= count * Math.expm1(-reads * time)
    return sum
  }
  // T by halving; in units of all reads, so that a key with one read is nearly always there at 64.
  let [low, high] = [0, 64]
  for (let step = 0; step < 60; step++) {
    const middle = (low + high) / 2
    if (residentKeys(middle) < capacity) low = middle
    else high = middle
  }
  return (reads) => -Math.expm1(-reads * low)
}
