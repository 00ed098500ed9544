/**
 * Converts the deprecated arguments into the input of the current model, which predicts the cache hits of a load test.
 * The eviction policy of the `CachePlan` determines how much of the time each key stays in the cache.
 */
import * as models from '../../components/cache/hit-ratio-model.ts'
import { type CachePlan, checkRange, residencyOf, type Rank } from './hit-ratio-model.ts'

/** @deprecated This type is used only by `predictCacheRun`, which is deprecated. */
export type DrawnKey = models.DrawnKey

/** @deprecated This type is used only by `predictCacheRun`, which is deprecated. */
export interface CacheRun {
  readonly keys: readonly DrawnKey[]
  readonly seconds: number
  /** The mean time to load a value after a cache miss, in milliseconds. Default: 0. */
  readonly loadMs?: number | undefined
  /** The fraction of the keys that are already cached when the load test begins. Default: 0. */
  readonly warmShare?: number | undefined
}

/** @deprecated This type is used only by `predictCacheRun`, which is deprecated. */
export interface CacheRunPrediction extends models.CachePrediction {}

/** Keys are grouped by their read count. The read counts of adjacent groups differ by this factor. */
const groupGrowth = 1.02

/**
 * Predicts the hit ratio of a cache during a load test. Throws 'option-invalid' if an argument is out of range.
 * @deprecated Use `headrace load --query`, which prints the prediction next to the measurement, or measure with
 * `cache.stats()`.
 */
export function predictCacheRun(run: CacheRun, plan: CachePlan): CacheRunPrediction {
  const { seconds, loadMs = 0, warmShare = 0 } = run
  checkRange('seconds', seconds, 1e-6, 1e9)
  checkRange('loadMs', loadMs, 0, 1e9)
  checkRange('warmShare', warmShare, 0, 1)
  checkRange('capacity', plan.capacity, 1, 2 ** 40)
  checkRange('ttlMs', plan.ttlMs, 1, 2 ** 53)
  return models.predictCache({ ...run, ...plan, loadMs, warmShare }, (requested) => residencyByReads(requested, plan))
}

/** Returns a function that maps a key's read count to its residency (see `hit-ratio-model.ts`), considering only eviction. */
function residencyByReads(keys: readonly DrawnKey[], plan: CachePlan): (reads: number) => number {
  if (plan.capacity >= keys.length) return () => 1
  const groupOf = (reads: number): number => Math.round(Math.log(reads) / Math.log(groupGrowth))
  const groups = new Map<number, { keys: number; reads: number }>()
  let total = 0
  for (const { reads } of keys) {
    const group = groups.get(groupOf(reads)) ?? { keys: 0, reads: 0 }
    groups.set(groupOf(reads), { keys: group.keys + 1, reads: group.reads + reads })
    total += reads
  }
  const ranks: Rank[] = [...groups.values()].map((group) => ({ probability: group.reads / group.keys / total, keys: group.keys }))
  const shares = residencyOf(ranks, keys.length, plan)
  const byGroup = new Map([...groups.keys()].map((group, index) => [group, shares[index] as number]))
  return (reads) => byGroup.get(groupOf(reads)) as number
}
