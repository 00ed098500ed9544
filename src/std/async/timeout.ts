/** Limits the wait for a promise with a timeout or an abort signal. Neither function leaves a timer or a listener behind. */
import { ioTimeout } from './io-timeout.ts'
import { detach } from './detach.ts'

/** The default result of `withTimeout` when the timeout expires first. */
export const timedOut: unique symbol = Symbol('timed out')

/** The default result of `withAbort` when the signal aborts first. */
export const aborted: unique symbol = Symbol('aborted')

/** Releases a result that arrives after the caller has stopped waiting, such as a connection, a channel or a lock. */
export type Release<T> = (lateValue: T) => unknown

/**
 * On timeout, returns the result of `onTimeout`, which may also throw. The timeout does not cancel `work`. If `work`
 * resolves late, its value is passed to `release`. If it rejects late, the rejection is ignored.
 */
export function withTimeout<T, TimedOut = typeof timedOut>(
  work: PromiseLike<T>,
  ms: number,
  onTimeout: () => TimedOut = () => timedOut as TimedOut,
  release?: Release<T>,
): Promise<T | TimedOut> {
  return withCancellation(work, (cancel) => ioTimeout(ms, cancel), onTimeout, release)
}

/**
 * Like `withTimeout`, but with a signal. A signal that is already aborted takes precedence, even if `work` has already
 * settled.
 */
export function withAbort<T, Aborted = typeof aborted>(
  work: PromiseLike<T>,
  signal: AbortSignal | undefined,
  onAbort: () => Aborted = () => aborted as Aborted,
  release?: Release<T>,
): Promise<T | Aborted> {
  if (signal === undefined) return Promise.resolve(work)
  const watch = (cancel: () => void): (() => void) => {
    if (signal.aborted) cancel()
    else signal.addEventListener('abort', cancel, { once: true })
    return () => signal.removeEventListener('abort', cancel)
  }
  return withCancellation(work, watch, onAbort, release)
}

/** `watch` must call `cancel` when the wait should end, and must return a function that stops watching. */
export function withCancellation<T, Cancelled>(
  work: PromiseLike<T>,
  watch: (cancel: () => void) => () => void,
  onCancel: () => Cancelled,
  release?: Release<T>,
): Promise<T | Cancelled> {
  return new Promise((resolve, reject) => {
    let isWaiting = true
    const unwatch = watch(() => {
      if (!isWaiting) return
      isWaiting = false
      try {
        resolve(onCancel())
      } catch (error) {
        reject(error)
      }
    })
    const handled = work.then(
      (value) => {
        unwatch()
        if (!isWaiting) return release?.(value)
        isWaiting = false
        return resolve(value)
      },
      (error: unknown) => {
        unwatch()
        isWaiting = false
        reject(error)
      },
    )
    if (release !== undefined) detach(handled)
  })
}
