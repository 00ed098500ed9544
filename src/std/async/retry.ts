/**
 * The standard mechanism for retrying a call. It deliberately has no defaults: each caller must state which errors are
 * transient, and what stops the retries. This prevents a permanent error from being retried silently forever.
 */
import { backoffMs, pause } from './backoff.ts'
import { HeadraceError } from '../errors/errors.ts'

export interface RetryOptions {
  /**
   * Returns true if another attempt may succeed. `attempt` starts at 1. This callback is also the place to report the
   * failure.
   */
  readonly shouldRetry: (error: unknown, attempt: number) => boolean
  /** Stops the retries, and interrupts the pause between them. An attempt that is already in flight is still awaited. */
  readonly signal: AbortSignal | undefined
  /** Counts from the start of the first attempt. An attempt that fails after this time is not retried. */
  readonly maxElapsedMs?: number
  readonly baseMs: number
  readonly maxMs: number
  readonly random?: () => number
  /** Replaces the function that waits between attempts, so that a different clock can be used. */
  readonly pause?: (ms: number, signal?: AbortSignal) => Promise<void>
}

/**
 * Makes at least one attempt. Throws the last error if `shouldRetry` returns false, the signal aborts, or
 * `maxElapsedMs` elapses.
 */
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

/** Returns true for a `HeadraceError` that the error table marks as retryable. */
export function isRetryable(error: unknown): error is HeadraceError {
  return HeadraceError.is(error) && error.retryable
}
