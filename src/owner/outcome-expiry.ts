/**
 * Has home forget the outcomes that are past their retention, in steps with pauses between
 * them: a little faster than new ones come. Ten million that expire at once, a day after a
 * sale, then take a quarter of an hour, and no caller waits for more than one step.
 */
import type { Home } from '../home/contract.ts'
import { pause } from '../std/async/backoff.ts'
import type { Load } from './admission/admission-control.ts'

/** Outcomes that are forgotten in a millisecond while none are added, and more for each that is added. */
const perMs = 10
const perAdded = 1.25
/** A home that forgets millions in one step needs no pause to match. */
const pauseMsMax = 100

export interface CleanUpParts {
  readonly home: Pick<Home, 'prune'>
  readonly load: Pick<Load, 'outcomes'>
  /** Asked before each step. */
  readonly mayForget: () => boolean
  /** Ends a pause. */
  readonly signal: AbortSignal
}

/** Until nothing is due. Throws what home does. */
export async function cleanUp({ home, load, mayForget, signal }: CleanUpParts): Promise<void> {
  let [since, outcomes] = [performance.now(), load.outcomes]
  while (mayForget()) {
    const startedAt = performance.now()
    const dropped = await home.prune()
    if (dropped === 0) return
    const now = performance.now()
    const addedPerMs = Math.max(0, load.outcomes - outcomes) / Math.max(1, now - since)
    load.outcomes -= dropped
    ;[since, outcomes] = [now, load.outcomes]
    const leftMs = Math.min(pauseMsMax, dropped / (perMs + addedPerMs * perAdded)) - (now - startedAt)
    await (leftMs < 1 ? new Promise(setImmediate) : pause(leftMs, signal))
  }
}
