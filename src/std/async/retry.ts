/**
 * The one way to try a call again. It has no defaults: who repeats says which errors
 * pass by themselves, and what ends the tries. So an error that will never pass is
 * not repeated for ever in silence.
 */
import { backoffMs, pause } from './backoff.ts'
import { HeadraceError } from '../errors/errors.ts'

export interface RetryOptions {
  /** Whether another try may succeed after this failure, the `attempt`th. Also the place to tell of it. */
  readonly shouldRetry: (error: unknown, attempt: number) => boolean
  /** Ends the tries, and the pause between them. A call that is on its way is waited for. */
  readonly signal: AbortSignal | undefined
  /** A try that fails later than this after the first began is the last. */
  readonly maxElapsedMs?: number
  readonly baseMs: number
  readonly maxMs: number
  readonly random?: () => number
  /** The pause of another clock. */
  readonly pause?: (ms: number, signal?: AbortSignal) => Promise<void>
}

/** What `call` gives. Throws its last error when that does not pass, or signal or patience end the tries. The first try is always made. */
export async function retry<T>(call: () => PromiseLike<T> | T, options: RetryOptions): Promise<T> {
  const { shouldRetry, signal, maxElapsedMs = Number.POSITIVE_INFINITY, baseMs, maxMs, random, pause: wait = pause } = options
  const deadline = performance.now() + maxElapsedMs
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await call()
    } catch (error) {
      if (!shouldRetry(error, attempt) || performance.now() >= deadline) throw error
      await wait(backoffMs(attempt - 1, baseMs, maxMs, random), signal)
      if (signal?.aborted === true) throw error
    }
  }
}

/** Whether the table of errors says that the same call may succeed later. Whatever is not ours does not pass. */
export function isRetryable(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && error.retryable
}
