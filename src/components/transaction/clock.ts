/**
 * The clock of the transaction coordinator. It is used for timeouts and delays, and never to decide the result of a
 * transaction. A simulation supplies its own clock.
 */
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { withCancellation } from '../../std/async/timeout.ts'

export interface TransactionClock {
  /** Returns the monotonic time in milliseconds, from an arbitrary starting point. */
  now(): number
  /** Resolves after `ms`, or as soon as the signal aborts. Never rejects. */
  pause(ms: number, signal?: AbortSignal): Promise<void>
  /** An optional implementation of `startTimeout`, for a clock that has a better mechanism than `pause`. */
  readonly limit?: ((ms: number, onTimeout: () => void) => () => void) | undefined
}

export const processClock: TransactionClock = { now: () => performance.now(), pause, limit: ioTimeout }

export function pauseUnlessAborted(clock: TransactionClock, ms: number, signals: readonly (AbortSignal | undefined)[]): Promise<void> {
  return clock.pause(ms, AbortSignal.any(signals.filter((signal) => signal !== undefined)))
}

/** Like `ioTimeout`, but on the given clock. Returns a function that cancels the timeout. */
export function startTimeout(clock: TransactionClock, ms: number, onTimeout: () => void): () => void {
  if (clock.limit !== undefined) return clock.limit(ms, onTimeout)
  const stop = new AbortController()
  detach(clock.pause(ms, stop.signal).then(() => (stop.signal.aborted ? undefined : onTimeout())))
  // Pass a reason, because `abort()` without a reason creates an error with a stack trace.
  return () => stop.abort(null)
}

/** Like `withTimeout`, but on the given clock. */
export function withClockTimeout<T, L>(clock: TransactionClock, value: Promise<T>, ms: number, fallback: L): Promise<T | L> {
  return withCancellation(
    value,
    (cancel) => startTimeout(clock, ms, cancel),
    () => fallback,
  )
}

/** Each final cleanup step gets this time even after `closeTimeoutMs`. It is enough for a database that is responding. */
const closeGraceMs = 1_000

/** The deadline of one `close()` call. Work that has not finished by the deadline continues in the background. */
export class CloseDeadline {
  readonly #clock: TransactionClock
  readonly #deadline: number

  constructor(clock: TransactionClock, timeoutMs: number) {
    this.#clock = clock
    this.#deadline = clock.now() + timeoutMs
  }

  /** Waits for `work` until the deadline, but allows it at least `msMin`. */
  async wait(work: Promise<unknown>, msMin = 0): Promise<void> {
    await withClockTimeout(this.#clock, work, Math.max(msMin, this.#deadline - this.#clock.now()), undefined)
  }

  waitWithGrace(work: Promise<unknown>): Promise<void> {
    return this.wait(work, closeGraceMs)
  }
}
