/** The inverse of `successWithRetries`. */
import { successOfTry } from '../../models/transaction-success.ts'

/**
 * Retries until the success of a transaction reaches `goal`; Infinity when they never do.
 * @deprecated `coordinator.stats()` has the predicted success beside the measured one.
 */
export function retriesFor(probabilities: readonly number[], goal: number): number {
  const once = successOfTry(probabilities)
  if (once >= successOfTry([goal])) return 0
  if (once === 0 || goal === 1) return Infinity
  return Math.ceil(Math.log(1 - goal) / Math.log(1 - once) - 1e-9) - 1
}
