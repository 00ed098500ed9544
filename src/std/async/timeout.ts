/** The two bounds of a wait: a time, and a signal. Neither leaves a timer or a listener behind. */
import { answerLimit } from './io-timeout.ts'
import { detach } from './detach.ts'

/** What `within` gives when the time was up first, unless the caller says otherwise. */
export const late: unique symbol = Symbol('late')

/** What `unless` gives when the signal was first, unless the caller says otherwise. */
export const aborted: unique symbol = Symbol('aborted')

/** Takes what has come when nobody waits for it any more: a connection, a channel, a lock. */
export type GiveBack<T> = (unwanted: T) => unknown

/**
 * Waits for `work`, at most `ms` milliseconds; then the answer is that of
 * `whenLate`, which may throw. `work` goes on either way. When it comes too late,
 * its value goes to `giveBack`, and its rejection counts as handled.
 */
export function within<T, Late = typeof late>(
  work: PromiseLike<T>,
  ms: number,
  whenLate: () => Late = () => late as Late,
  giveBack?: GiveBack<T>,
): Promise<T | Late> {
  return bounded(work, (cut) => answerLimit(ms, cut), whenLate, giveBack)
}

/** As `within`, until the signal aborts. One that has aborted already is first, whatever `work` has. */
export function unless<T, Aborted = typeof aborted>(
  work: PromiseLike<T>,
  signal: AbortSignal | undefined,
  whenAborted: () => Aborted = () => aborted as Aborted,
  giveBack?: GiveBack<T>,
): Promise<T | Aborted> {
  if (signal === undefined) return Promise.resolve(work)
  const watch = (cut: () => void): (() => void) => {
    if (signal.aborted) cut()
    else signal.addEventListener('abort', cut, { once: true })
    return () => signal.removeEventListener('abort', cut)
  }
  return bounded(work, watch, whenAborted, giveBack)
}

/** What both are made of, for a bound of another kind: `watch` calls `cut` when the wait is to end, and returns what ends the watch. */
export function bounded<T, Cut>(
  work: PromiseLike<T>,
  watch: (cut: () => void) => () => void,
  whenCut: () => Cut,
  giveBack?: GiveBack<T>,
): Promise<T | Cut> {
  return new Promise((resolve, reject) => {
    let waits = true
    const end = watch(() => {
      if (!waits) return
      waits = false
      try {
        resolve(whenCut())
      } catch (error) {
        reject(error)
      }
    })
    const heard = work.then(
      (value) => {
        end()
        if (!waits) return giveBack?.(value)
        waits = false
        return resolve(value)
      },
      (error: unknown) => {
        end()
        waits = false
        reject(error)
      },
    )
    if (giveBack !== undefined) detach(heard)
  })
}
