/** Converts acknowledgements to ranges of message positions, for the queue engines that run on SQL databases. */
import type { MessagePosition } from './contract.ts'

/** Both positions are inclusive. */
export type Range = [first: number, last: number]

/** Returns the ranges by partition. Most positions are consecutive, and each range needs only one index scan. */
export function rangesOf(done: readonly MessagePosition[] | number, partition: number): ReadonlyMap<number, readonly Range[]> {
  if (typeof done === 'number') return new Map([[partition, [[1, done]]]])
  const byPartition = new Map<number, Range[]>()
  for (const message of done.toSorted((a, b) => a.position - b.position)) {
    const ranges = byPartition.get(message.partition)
    const last = ranges?.at(-1)
    if (ranges === undefined) byPartition.set(message.partition, [[message.position, message.position]])
    else if (last?.[1] === message.position - 1) last[1] = message.position
    else ranges.push([message.position, message.position])
  }
  return byPartition
}
