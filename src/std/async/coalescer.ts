/**
 * Group commit: one round at a time, and who asks meanwhile shares the next. So an
 * idle caller waits for nobody, and under load one trip or one wait for the disk
 * serves many.
 *
 * What must hold: a round that serves a call begins after that call, so it sees all
 * that the caller has put down for it.
 */
import { detach } from './detach.ts'

export class Coalescer<Result = void> {
  readonly #task: () => Result | Promise<Result>
  readonly #gather: (() => Promise<unknown>) | undefined
  /** The round that was asked for and has not begun. */
  #nextRun: Promise<Result> | null = null
  /** The end of the last round that was asked for, however it ends; null when it has ended. */
  #lastRunEnded: Promise<void> | null = null
  #isTriggered = false

  /** A round begins a microtask after it may, or once `gather` has resolved: who asks until then is in it, too. `gather` never rejects. */
  constructor(task: () => Result | Promise<Result>, gather?: () => Promise<unknown>) {
    this.#task = task
    this.#gather = gather
  }

  /** Whether a round is under way, or asked for. */
  get isBusy(): boolean {
    return this.#lastRunEnded !== null
  }

  /** Ends as the next round does. A round that leaves work undone may ask for another, but not await it. */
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

  /** As `next`, for a caller that does not wait: the round deals with its own failures. */
  trigger(): void {
    if (this.#isTriggered) return
    this.#isTriggered = true
    detach(this.run())
  }

  /** Resolves when no round is under way or asked for. Never rejects. */
  async settled(): Promise<void> {
    while (this.#lastRunEnded !== null) await this.#lastRunEnded
  }
}

/** A `gather` for all that this turn of the event loop brings. */
export const endOfTurn = (): Promise<void> => new Promise(setImmediate)
