/**
 * Computes the probability that a transaction over several databases succeeds.
 *
 * If the databases fail independently, an attempt succeeds only if it succeeds on every database: P = ∏ pᵢ. With r
 * retries after transient failures, the probability is 1 − (1 − P)^(r + 1). Because P is a product, each additional
 * database lowers the availability. A transaction should therefore include only the databases that it needs.
 */

/** Returns the probability that one attempt succeeds on all databases: P = ∏ pᵢ. */
export function successOfTry(probabilities: readonly number[]): number {
  return probabilities.reduce((product, each) => product * checkProbability(each), 1)
}

/** Returns the probability that a transaction succeeds if it is retried up to `retries` times. */
export function successWithRetries(probabilities: readonly number[], retries: number): number {
  if (!Number.isSafeInteger(retries) || retries < 0) throw new RangeError(`retries must be a whole number from 0, not ${retries}`)
  return 1 - (1 - successOfTry(probabilities)) ** (retries + 1)
}

/** A measured proportion with its 95% confidence interval, computed as the Wilson score interval (Wilson, 1927). */
export interface Share {
  readonly share: number
  readonly low: number
  readonly high: number
}

export function measuredShare(hits: number, attempts: number): Share {
  if (attempts === 0) return { share: 1, low: 0, high: 1 }
  const z = 1.959964
  const share = hits / attempts
  const middle = (share + z ** 2 / (2 * attempts)) / (1 + z ** 2 / attempts)
  const half = (z / (1 + z ** 2 / attempts)) * Math.sqrt((share * (1 - share)) / attempts + z ** 2 / (4 * attempts ** 2))
  return { share, low: Math.max(0, middle - half), high: Math.min(1, middle + half) }
}

function checkProbability(probability: number): number {
  if (probability >= 0 && probability <= 1) return probability
  throw new RangeError(`a probability is from 0 to 1, not ${probability}`)
}
