/**
 * Deletes outcomes from home after their retention period. The deletion runs in steps with pauses between them,
 * slightly faster than new outcomes are added. If ten million outcomes expire at once, for example a day after a sale,
 * deleting them takes about 15 minutes. No caller waits for more than one step.
 */
import type { Home } from '../home/contract.ts'
import { pause } from '../std/async/backoff.ts'
import type { AdmissionControl } from './admission/admission-control.ts'

/** The deletion rate is `deletesPerMs`, plus `deletesPerAdded` for each outcome that is added. */
const deletesPerMs = 10
const deletesPerAdded = 1.25
/** A home that can delete millions of outcomes in one step does not need a proportionally long pause. */
const pauseMsMax = 100

export interface OutcomeExpiryDependencies {
  readonly home: Pick<Home, 'prune'>
  readonly admission: Pick<AdmissionControl, 'decided'>
  /** Asked before each step. */
  readonly mayExpire: () => boolean
  /** Cancels the pause between two steps. */
  readonly signal: AbortSignal
}

/** Runs until no expired outcomes are left. Passes on home's errors. */
export async function expireOutcomes({ home, admission, mayExpire, signal }: OutcomeExpiryDependencies): Promise<void> {
  let [since, decided] = [performance.now(), admission.decided]
  while (mayExpire()) {
    const startedAt = performance.now()
    const dropped = await home.prune()
    if (dropped === 0) return
    const now = performance.now()
    const addedPerMs = (admission.decided - decided) / Math.max(1, now - since)
    ;[since, decided] = [now, admission.decided]
    const leftMs = Math.min(pauseMsMax, dropped / (deletesPerMs + addedPerMs * deletesPerAdded)) - (now - startedAt)
    await (leftMs < 1 ? new Promise(setImmediate) : pause(leftMs, signal))
  }
}
