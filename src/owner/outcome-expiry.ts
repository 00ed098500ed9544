/**
 * Has home forget the outcomes that are past their retention, in steps with pauses between
 * them: a little faster than new ones come. Ten million that expire at once, a day after a
 * sale, then take a quarter of an hour, and no caller waits for more than one step.
 */
import type { Home } from '../home/contract.ts'
import { pause } from '../std/async/backoff.ts'
import type { AdmissionControl } from './admission/admission-control.ts'

/** Outcomes that are forgotten in a millisecond while none are added, and more for each that is added. */
const deletesPerMs = 10
const deletesPerAdded = 1.25
/** A home that forgets millions in one step needs no pause to match. */
const pauseMsMax = 100

export interface OutcomeExpiryDependencies {
  readonly home: Pick<Home, 'prune'>
  readonly admission: Pick<AdmissionControl, 'outcomes'>
  /** Asked before each step. */
  readonly mayExpire: () => boolean
  /** Ends a pause. */
  readonly signal: AbortSignal
}

/** Until nothing is due. Throws what home does. */
export async function expireOutcomes({ home, admission, mayExpire, signal }: OutcomeExpiryDependencies): Promise<void> {
  let [since, outcomes] = [performance.now(), admission.outcomes]
  while (mayExpire()) {
    const startedAt = performance.now()
    const dropped = await home.prune()
    if (dropped === 0) return
    const now = performance.now()
    const addedPerMs = Math.max(0, admission.outcomes - outcomes) / Math.max(1, now - since)
    admission.outcomes -= dropped
    ;[since, outcomes] = [now, admission.outcomes]
    const leftMs = Math.min(pauseMsMax, dropped / (deletesPerMs + addedPerMs * deletesPerAdded)) - (now - startedAt)
    await (leftMs < 1 ? new Promise(setImmediate) : pause(leftMs, signal))
  }
}
