/** Time as the coordinator uses it: for bounds and pauses, never to decide anything. A simulation hands in its own. */
import { ioTimeout } from '../std/async/io-timeout.ts'
import { pause } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { withCancellation } from '../std/async/timeout.ts'

export interface TransactionClock {
  /** Milliseconds since some moment in the past; monotonic. */
  now(): number
  /** Resolves after `ms`, or at once when the signal aborts; never rejects. */
  pause(ms: number, signal?: AbortSignal): Promise<void>
  /** What `startTimeout` does, where the clock has a better way than `pause`. */
  readonly limit?: ((ms: number, onTimeout: () => void) => () => void) | undefined
}

export const processClock: TransactionClock = { now: () => performance.now(), pause, limit: ioTimeout }

/** `ioTimeout` on any clock: calls `late` after `ms`. Returns what ends the limit. */
export function startTimeout(clock: TransactionClock, ms: number, onTimeout: () => void): () => void {
  if (clock.limit !== undefined) return clock.limit(ms, onTimeout)
  const stop = new AbortController()
  detach(clock.pause(ms, stop.signal).then(() => (stop.signal.aborted ? undefined : onTimeout())))
  // With a reason: without one, an error with its stack is made.
  return () => stop.abort(null)
}

/** `within` on any clock: the value, or `late` when it is not there in time. */
export function withClockTimeout<T, L>(clock: TransactionClock, value: Promise<T>, ms: number, fallback: L): Promise<T | L> {
  return withCancellation(
    value,
    (cancel) => startTimeout(clock, ms, cancel),
    () => fallback,
  )
}

/** What each last step of a `close()` gets when `closeTimeoutMs` is used up: time for a database that answers. */
const closeGraceMs = 1_000

/** The time of one `close()`. Work that is not waited for any more goes on by itself. */
export class CloseDeadline {
  readonly #clock: TransactionClock
  readonly #deadline: number

  constructor(clock: TransactionClock, timeoutMs: number) {
    this.#clock = clock
    this.#deadline = clock.now() + timeoutMs
  }

  /** Waits for `work` as long as there is time left. */
  async wait(work: Promise<unknown>, msMin = 0): Promise<void> {
    await withClockTimeout(this.#clock, work, Math.max(msMin, this.#deadline - this.#clock.now()), undefined)
  }

  /** Waits for what tidies up, also when no time is left. */
  waitWithGrace(work: Promise<unknown>): Promise<void> {
    return this.wait(work, closeGraceMs)
  }
}
