/** Today's model of a run, with the old arguments, and with the room that the policy of the plan gives. */
import * as models from '../../models/cache.ts'
import { type CachePlan, checkRange, residencyOf, type Rank } from './model.ts'

/** @deprecated As the function that uses it. */
export type DrawnKey = models.DrawnKey

/** @deprecated As the function that uses it. */
export interface CacheRun {
  readonly keys: readonly DrawnKey[]
  readonly seconds: number
  /** Mean time of a load, in milliseconds. Default: 0. */
  readonly loadMs?: number | undefined
  /** Share of the keys that are there when the run begins. Default: 0. */
  readonly warmShare?: number | undefined
}

/** @deprecated As the function that uses it. */
export interface CacheRunPrediction extends models.CachePrediction {}

/** Groups of keys for the room that they have: by how often they were read, ever wider. */
const groupGrowth = 1.02

/**
 * Predicts what a cache hits in a run. Throws 'option-invalid'.
 * @deprecated `headrace load --query` prints the model beside what was measured, and `cache.stats()` measures.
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

/** How much of the time a key has room, by how often it was read. */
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
