/** Computes the number of retries that a target success probability requires. This is the inverse of `successWithRetries`. */
import { successOfTry } from '../../components/transaction/success-rate-model.ts'

/**
 * Returns the number of retries that a transaction needs to succeed with probability `goal`. Returns Infinity if no
 * number of retries is enough.
 * @deprecated Use `coordinator.stats()`, which reports both the predicted and the measured success rate.
 */
export function retriesFor(probabilities: readonly number[], goal: number): number {
  const once = successOfTry(probabilities)
  if (once >= successOfTry([goal])) return 0
  if (once === 0 || goal === 1) return Infinity
  return Math.ceil(Math.log(1 - goal) / Math.log(1 - once) - 1e-9) - 1
}
