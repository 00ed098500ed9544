/** The retry limits and the timeout for one call of a run, such as a saga step or a TCC `try`, `confirm` or `cancel`. */
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Optional } from '../../../std/options/optional-members-type.ts'

export interface CallLimits {
  /** How many times the call is retried after a transient failure. */
  readonly retriesMax: number
  /** The delay before the first retry, in milliseconds. It doubles with each retry, with jitter. */
  readonly retryBaseMs: number
  /** The maximum delay before a retry, in milliseconds. It also caps the delay that a service requests. */
  readonly retryMaxMs: number
  /** The timeout of one attempt, in milliseconds. When it expires, the attempt's signal aborts and the attempt counts as failed. */
  readonly timeoutMs: number
}

const hour = 3_600_000

/** The default limits for forward operations, such as `do` and `try`, which are allowed to fail. */
export const forwardLimits: CallLimits = Object.freeze({ retriesMax: 5, retryBaseMs: 100, retryMaxMs: 10_000, timeoutMs: 30_000 })
/** The default limits for the operations that must succeed eventually: `undo`, `confirm` and `cancel`. */
export const finishLimits: CallLimits = Object.freeze({ retriesMax: 20, retryBaseMs: 100, retryMaxMs: 30_000, timeoutMs: 30_000 })

export const callLimitNames = ['retriesMax', 'retryBaseMs', 'retryMaxMs', 'timeoutMs'] as const

/** Throws 'option-unknown' or 'option-invalid'. `owner` names the step or participant in the error message. */
export function checkCallLimits(owner: string, options: Optional<CallLimits>, defaults: CallLimits): CallLimits {
  checkNames(owner, options, callLimitNames)
  const limits = {
    retriesMax: options.retriesMax ?? defaults.retriesMax,
    retryBaseMs: options.retryBaseMs ?? defaults.retryBaseMs,
    retryMaxMs: options.retryMaxMs ?? defaults.retryMaxMs,
    timeoutMs: options.timeoutMs ?? defaults.timeoutMs,
  }
  checkInteger(`retriesMax of ${owner}`, limits.retriesMax, 0, 1_000)
  checkInteger(`retryBaseMs of ${owner}`, limits.retryBaseMs, 1, hour)
  checkInteger(`retryMaxMs of ${owner}`, limits.retryMaxMs, 1, 24 * hour)
  checkInteger(`timeoutMs of ${owner}`, limits.timeoutMs, 1, 24 * hour)
  if (limits.retryBaseMs > limits.retryMaxMs)
    throw new HeadraceError(
      'option-invalid',
      `retryMaxMs of ${owner} (${limits.retryMaxMs}) must be at least retryBaseMs (${limits.retryBaseMs}).`,
    )
  return Object.freeze(limits)
}
