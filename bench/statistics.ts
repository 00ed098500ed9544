/** Statistics for benchmarks: medians and ratios over rounds. These functions do not depend on what was measured. */

export interface Spread {
  readonly median: number
  readonly min: number
  readonly max: number
}

/** Returns the middle value, or the mean of the two middle values if the count is even. */
export function median(values: readonly number[]): number {
  if (values.length === 0) throw new RangeError('a median needs at least one value')
  const sorted = [...values].sort((a, b) => a - b)
  const middle = sorted.length >> 1
  const upper = sorted[middle] as number
  return sorted.length % 2 === 1 ? upper : ((sorted[middle - 1] as number) + upper) / 2
}

export function spread(values: readonly number[]): Spread {
  return { median: median(values), min: Math.min(...values), max: Math.max(...values) }
}

/**
 * Returns the ratio of value to baseline for each round. Conditions that drift between rounds (temperature, other
 * processes, the disk) affect both numbers, and cancel out.
 */
export function pairRatios(values: readonly number[], baseline: readonly number[]): number[] {
  if (values.length !== baseline.length) throw new RangeError('ratios of pairs need as many values as baselines')
  return values.map((value, round) => value / (baseline[round] as number))
}

/** The minimum or maximum that a benchmark result should meet. */
export type Goal = { readonly atLeast: number } | { readonly atMost: number }

export function goalNumber(goal: Goal): number {
  return 'atLeast' in goal ? goal.atLeast : goal.atMost
}

/** Returns true if the value meets the goal. NaN never meets a goal. */
export function isMet(value: number, goal: Goal): boolean {
  return 'atLeast' in goal ? value >= goal.atLeast : value <= goal.atMost
}
