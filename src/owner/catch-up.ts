/**
 * For how long many waiting callers are a backlog, and no overload. After the loop has stood,
 * because the storage was away or there was no owner, all come at once who would have come
 * meanwhile. That can be written, given a little time; refused, they would only come again.
 *
 * A stop is told by its length, since a server that falls silent gives no error. An app
 * whose batches always take long does not stand.
 */

/** A stop lasts at least so many milliseconds, and so many times as long as the turns of the loop before it. */
const stop = { msMin: 1_000, timesMin: 10 }
/** Time to catch up, as a multiple of the stop: enough for an app that runs at three quarters of what it can write. */
const timesTheStop = 3
const catchUpMsMax = 30_000
/** A new owner does not know for how long there was none. */
const afterTakeOverMs = 10_000

export class CatchUp {
  #until: number
  /** The turn under way, or the first of those that failed in a row. */
  #turn: { readonly since: number; readonly wasCalm: boolean } | null = null
  /** What turns took lately, in milliseconds. A long one is forgotten by halves. */
  #usualMs = stop.msMin

  constructor(tookOver: boolean) {
    this.#until = tookOver ? performance.now() + afterTakeOverMs : 0
  }

  get isUnderWay(): boolean {
    return performance.now() < this.#until
  }

  /** Without `isCalm`, too many wait already: a stop then excuses nothing, or an overload with stops in it would never be met. */
  turnBegins(isCalm: boolean): void {
    this.#turn ??= { since: performance.now(), wasCalm: isCalm }
  }

  /** Not to be called for a turn that the storage has failed. */
  turnEnded(): void {
    if (this.#turn === null) return
    const now = performance.now()
    const ms = now - this.#turn.since
    if (this.#turn.wasCalm && ms >= Math.max(stop.msMin, stop.timesMin * this.#usualMs))
      this.#until = Math.max(this.#until, now + Math.min(catchUpMsMax, timesTheStop * ms))
    this.#usualMs = Math.max(ms, this.#usualMs / 2)
    this.#turn = null
  }
}
