/**
 * The one way to try a call again. It has no defaults: who repeats says which errors
 * pass by themselves, and what ends the tries. So an error that will never pass is
 * not repeated for ever in silence.
 */
import { backoffMs, pause } from './backoff.ts'
import { HeadraceError } from '../errors/errors.ts'

export interface Insistence {
  /** Whether another try may succeed after this failure, the `tries`th. Also the place to tell of it. */
  readonly passes: (error: unknown, tries: number) => boolean
  /** Ends the tries, and the pause between them. A call that is on its way is waited for. */
  readonly signal: AbortSignal | undefined
  /** A try that fails later than this after the first began is the last. */
  readonly patienceMs?: number
  readonly baseMs: number
  readonly maxMs: number
  readonly random?: () => number
  /** The pause of another clock. */
  readonly pause?: (ms: number, signal?: AbortSignal) => Promise<void>
}

/** What `call` gives. Throws its last error when that does not pass, or signal or patience end the tries. The first try is always made. */
export async function insist<T>(call: () => PromiseLike<T> | T, how: Insistence): Promise<T> {
  const { passes, signal, patienceMs = Number.POSITIVE_INFINITY, baseMs, maxMs, random, pause: wait = pause } = how
  const until = performance.now() + patienceMs
  for (let tries = 1; ; tries += 1) {
    try {
      return await call()
    } catch (error) {
      if (!passes(error, tries) || performance.now() >= until) throw error
      await wait(backoffMs(tries - 1, baseMs, maxMs, random), signal)
      if (signal?.aborted === true) throw error
    }
  }
}

/** Whether the table of errors says that the same call may succeed later. Whatever is not ours does not pass. */
export function isPassing(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && error.retryable
}
