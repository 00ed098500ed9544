/** Time as the coordinator uses it: for bounds and pauses, never to decide anything. A simulation hands in its own. */
import { answerLimit } from '../std/async/io-timeout.ts'
import { pause } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { bounded } from '../std/async/timeout.ts'

export interface TransactionClock {
  /** Milliseconds since some moment in the past; monotonic. */
  now(): number
  /** Resolves after `ms`, or at once when the signal aborts; never rejects. */
  pause(ms: number, signal?: AbortSignal): Promise<void>
  /** What `limitOn` does, where the clock has a better way than `pause`. */
  readonly limit?: ((ms: number, late: () => void) => () => void) | undefined
}

export const processClock: TransactionClock = { now: () => performance.now(), pause, limit: answerLimit }

/** `answerLimit` on any clock: calls `late` after `ms`. Returns what ends the limit. */
export function limitOn(clock: TransactionClock, ms: number, late: () => void): () => void {
  if (clock.limit !== undefined) return clock.limit(ms, late)
  const stop = new AbortController()
  detach(clock.pause(ms, stop.signal).then(() => (stop.signal.aborted ? undefined : late())))
  // With a reason: without one, an error with its stack is made.
  return () => stop.abort(null)
}

/** `within` on any clock: the value, or `late` when it is not there in time. */
export function inTime<T, L>(clock: TransactionClock, value: Promise<T>, ms: number, late: L): Promise<T | L> {
  return bounded(
    value,
    (cut) => limitOn(clock, ms, cut),
    () => late,
  )
}

/** What each last step of a `close()` gets when `closeTimeoutMs` is used up: time for a database that answers. */
const closeGraceMs = 1_000

/** The time of one `close()`. Work that is not waited for any more goes on by itself. */
export class ClosingTime {
  readonly #clock: TransactionClock
  readonly #until: number

  constructor(clock: TransactionClock, timeoutMs: number) {
    this.#clock = clock
    this.#until = clock.now() + timeoutMs
  }

  /** Waits for `work` as long as there is time left. */
  async wait(work: Promise<unknown>, msMin = 0): Promise<void> {
    await inTime(this.#clock, work, Math.max(msMin, this.#until - this.#clock.now()), undefined)
  }

  /** Waits for what tidies up, also when no time is left. */
  waitWithGrace(work: Promise<unknown>): Promise<void> {
    return this.wait(work, closeGraceMs)
  }
}
