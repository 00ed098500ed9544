/**
 * Compares positions in a log. `headrace partitions set` needs this, and has no engine to ask. So all engines with the
 * `positions` capability use the form `topic id:offset:epoch`, in which the epoch is -1 if it is unknown. An optional
 * fourth field overrides the topic id (`kafka/cursors.ts`).
 */

/**
 * Returns a negative number if `a` is before `b` in their lane, zero at the same place, and otherwise a positive number.
 * Returns NaN if the topic was recreated between the two positions.
 */
export function comparePositions(a: string, b: string): number {
  const [firstA, offsetA, epochA, topicA = firstA] = a.split(':')
  const [firstB, offsetB, epochB, topicB = firstB] = b.split(':')
  if (firstA !== firstB && topicA !== topicB) return Number.NaN
  // The epoch counts first, because a truncated lane uses its offsets again in a later epoch.
  const byEpoch = epochA === '-1' || epochB === '-1' ? 0 : Number(epochA) - Number(epochB)
  return byEpoch || Number(offsetA) - Number(offsetB)
}
