/**
 * Purges a queue in steps, each in a separate transaction. This way, even a very large backlog does not hold a lock for
 * long or exceed a timeout. If a step fails, the messages that earlier steps deleted stay deleted.
 */
import type { PartitionCounts } from './contract.ts'

export const purgeStepMessagesMax = 10_000

/**
 * Purges only the messages that were already counted in `counts`, so that the purge finishes even while publishers add
 * more messages. `step` deletes messages up to the position `last`, and returns their number. A delayed message whose
 * delivery time has passed is treated as if it already had a position in its partition.
 */
export async function purgeInSteps(
  counts: readonly PartitionCounts[],
  step: (partition: number, last: number) => Promise<number>,
): Promise<number> {
  let purged = 0
  for (const { partition, depth, acknowledged } of counts) {
    for (let left = depth; left > 0;) {
      const removed = await step(partition, (acknowledged ?? 0) + depth)
      if (removed === 0) break
      left -= removed
      purged += removed
    }
  }
  return purged
}
