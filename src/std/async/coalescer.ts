/**
 * Runs a task one round at a time, as in group commit. All calls that arrive during a round share the next round. A
 * call to an idle coalescer does not wait, and under load one round trip or one fsync serves many calls.
 *
 * Invariant: the round that serves a call starts after that call, so the round sees all the work that the caller has
 * queued for it.
 */
import { detach } from './detach.ts'

export class Coalescer<Result = void> {
  readonly #task: () => Result | Promise<Result>
  readonly #gather: (() => Promise<unknown>) | undefined
  /** The round that has been requested but has not started yet. */
  #nextRun: Promise<Result> | null = null
  /** Resolves when the most recently requested round ends, whether it succeeds or fails. Null once that round has ended. */
  #lastRunEnded: Promise<void> | null = null
  #isTriggered = false

  /**
   * A round starts one microtask after the previous round has ended, or after it was requested if no round was running.
   * If `gather` is given, the round also waits for the promise that `gather` returns. All calls that arrive before the
   * start share the round. `gather` must never reject.
   */
  constructor(task: () => Result | Promise<Result>, gather?: () => Promise<unknown>) {
    this.#task = task
    this.#gather = gather
  }

  /** True if a round is running or has been requested. */
  get isBusy(): boolean {
    return this.#lastRunEnded !== null
  }

  /** Requests a round, and settles with its result. A round may call `run` to request another round, but must not await it. */
  run(): Promise<Result> {
    if (this.#nextRun !== null) return this.#nextRun
    const previousEnded = this.#lastRunEnded ?? Promise.resolve()
    const next = (this.#gather === undefined ? previousEnded : previousEnded.then(this.#gather)).then(() => {
      this.#nextRun = null
      this.#isTriggered = false
      return this.#task()
    })
    const onEnded = (): void => {
      if (this.#lastRunEnded === last) this.#lastRunEnded = null
    }
    const last = next.then(onEnded, onEnded)
    this.#nextRun = next
    this.#lastRunEnded = last
    return next
  }

  /** Like `run`, but does not wait. The task must handle its own errors. */
  trigger(): void {
    if (this.#isTriggered) return
    this.#isTriggered = true
    detach(this.run())
  }

  /** Resolves when no round is running or requested. Never rejects. */
  async settled(): Promise<void> {
    while (this.#lastRunEnded !== null) await this.#lastRunEnded
  }
}

/** A `gather` function with which all calls from the current turn of the event loop share a round. */
export const endOfTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve))
