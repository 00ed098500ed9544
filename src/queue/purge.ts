/**
 * A purge in steps, each a transaction of its own: a backlog of any size holds no lock for long, and
 * outlasts no time limit. What a step has purged stays purged when a later one fails.
 */
import type { PartitionCounts } from './contract.ts'

/** Messages that one step deletes. */
export const purgeStepMessagesMax = 10_000

/**
 * Purges what `counts` has counted, so that it ends while publishers go on. `step` deletes messages up to the
 * position `last`, and returns how many. Messages that are due count with the positions that they would get.
 */
export async function purgeInSteps(
  counts: readonly PartitionCounts[],
  step: (partition: number, last: number) => Promise<number>,
): Promise<number> {
  let purged = 0
  for (const { partition, depth, acknowledged } of counts) {
    for (let left = depth; left > 0; ) {
      const removed = await step(partition, (acknowledged ?? 0) + depth)
      if (removed === 0) break
      left -= removed
      purged += removed
    }
  }
  return purged
}
