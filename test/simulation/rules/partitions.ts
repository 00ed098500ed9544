/** Checks the guarantees that only an app with partitions has. */
import { partitionOfValue } from '../../../dist/app/routing.js'
import type { PartitionTrace, MakeRule } from './rule.ts'

const partitionRule =
  (check: (trace: PartitionTrace, violated: (what: string) => void) => void): MakeRule =>
  (violated) => ({ ended: ({ partitions }) => (partitions === null ? undefined : check(partitions, violated)) })

/** A position is unique in the app. Divided by the count, it leaves the index of the partition that the command's key selects. */
export const uniquePosition = partitionRule(({ count, steps }, violated) => {
  const ids = new Map<number, string>()
  for (const { id, key, position } of steps) {
    const partition = partitionOfValue(key, count)
    if (position % count !== partition) violated(`${id} belongs to partition ${partition} of ${count}, and has the position ${position}`)
    if (ids.has(position)) violated(`${id} and ${ids.get(position)} have the position ${position}`)
    ids.set(position, id)
  }
})

/** After the faults, each partition has one process, which owns its home. The loads differ by at most one, and nothing moves. */
export const placementSettles = partitionRule(({ unsettled }, violated) => {
  if (unsettled !== null) violated(unsettled)
})
