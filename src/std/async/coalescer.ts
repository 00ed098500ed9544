/**
 * Group commit: one round at a time, and who asks meanwhile shares the next. So an
 * idle caller waits for nobody, and under load one trip or one wait for the disk
 * serves many.
 *
 * What must hold: a round that serves a call begins after that call, so it sees all
 * that the caller has put down for it.
 */
import { detach } from './detach.ts'

export class Rounds<Result = void> {
  readonly #round: () => Result | Promise<Result>
  readonly #gather: (() => Promise<unknown>) | undefined
  /** The round that was asked for and has not begun. */
  #next: Promise<Result> | null = null
  /** The end of the last round that was asked for, however it ends; null when it has ended. */
  #last: Promise<void> | null = null
  #isDetached = false

  /** A round begins a microtask after it may, or once `gather` has resolved: who asks until then is in it, too. `gather` never rejects. */
  constructor(round: () => Result | Promise<Result>, gather?: () => Promise<unknown>) {
    this.#round = round
    this.#gather = gather
  }

  /** Whether a round is under way, or asked for. */
  get isBusy(): boolean {
    return this.#last !== null
  }

  /** Ends as the next round does. A round that leaves work undone may ask for another, but not await it. */
  next(): Promise<Result> {
    if (this.#next !== null) return this.#next
    const free = this.#last ?? Promise.resolve()
    const next = (this.#gather === undefined ? free : free.then(this.#gather)).then(() => {
      this.#next = null
      this.#isDetached = false
      return this.#round()
    })
    const ended = (): void => {
      if (this.#last === last) this.#last = null
    }
    const last = next.then(ended, ended)
    this.#next = next
    this.#last = last
    return next
  }

  /** As `next`, for a caller that does not wait: the round deals with its own failures. */
  ask(): void {
    if (this.#isDetached) return
    this.#isDetached = true
    detach(this.next())
  }

  /** Resolves when no round is under way or asked for. Never rejects. */
  async settled(): Promise<void> {
    while (this.#last !== null) await this.#last
  }
}

/** A `gather` for all that this turn of the event loop brings. */
export const endOfTurn = (): Promise<void> => new Promise(setImmediate)
