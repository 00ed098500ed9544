/** The two bounds of a wait: a time, and a signal. Neither leaves a timer or a listener behind. */
import { ioTimeout } from './io-timeout.ts'
import { detach } from './detach.ts'

/** What `withTimeout` gives when the time was up first, unless the caller says otherwise. */
export const timedOut: unique symbol = Symbol('timed out')

/** What `withAbort` gives when the signal was first, unless the caller says otherwise. */
export const aborted: unique symbol = Symbol('aborted')

/** Takes what has come when nobody waits for it any more: a connection, a channel, a lock. */
export type Release<T> = (lateValue: T) => unknown

/**
 * Waits for `work`, at most `ms` milliseconds; then the answer is that of
 * `onTimeout`, which may throw. `work` goes on either way. When it comes too late,
 * its value goes to `release`, and its rejection counts as handled.
 */
export function withTimeout<T, TimedOut = typeof timedOut>(
  work: PromiseLike<T>,
  ms: number,
  onTimeout: () => TimedOut = () => timedOut as TimedOut,
  release?: Release<T>,
): Promise<T | TimedOut> {
  return withCancellation(work, (cancel) => ioTimeout(ms, cancel), onTimeout, release)
}

/** As `withTimeout`, until the signal aborts. One that has aborted already is first, whatever `work` has. */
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

/** What both are made of, for a bound of another kind: `watch` calls `cancel` when the wait is to end, and returns what ends the watch. */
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
