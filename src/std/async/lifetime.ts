/**
 * The one way to close. Whatever has an end has a lifetime: an engine, a consumer,
 * one connection of several in a row, one turn as the owner.
 *
 *   open ── close() ──> closing ── its ending has run ──> closed
 *
 * What must hold from the moment of `close()`:
 * - no call begins, and no timer fires;
 * - who waits in `during` is refused at once, and what comes for him later is given back;
 * - every `close()` gives the same promise, also one that the ending itself makes.
 *
 * What was asked under one lifetime is not answered under the next: take the lifetime
 * into a constant before the `await`, and wait with `during`.
 */
import { setMaxListeners } from 'node:events'
import { deferred } from './deferred.ts'
import { detach, tellDefect } from './detach.ts'
import { isThenable } from './thenable.ts'
import { bounded, type GiveBack } from './timeout.ts'

/** A timer that is `busy` keeps the process alive, one that is `idle` does not. */
export type TimerKind = 'busy' | 'idle'

export class Lifetime {
  readonly #refusal: () => Error
  readonly #running = new Set<Promise<unknown>>()
  readonly #atClose = new Set<() => void>()
  #stop: AbortController | null = null
  #closed: Promise<void> | null = null

  /** `refusal` makes the error of those who come too late. */
  constructor(refusal: () => Error = () => new Error('It is closed.')) {
    this.#refusal = refusal
  }

  /** Whether `close()` was called. */
  get isOver(): boolean {
    return this.#closed !== null
  }

  /** Aborts at `close()`, with the refusal as its reason. Any number may listen. */
  get signal(): AbortSignal {
    if (this.#stop === null) {
      this.#stop = new AbortController()
      setMaxListeners(0, this.#stop.signal)
      if (this.#closed !== null) this.#stop.abort(this.#refusal())
    }
    return this.#stop.signal
  }

  /** Throws the refusal when it is over. */
  check(): void {
    if (this.#closed !== null) throw this.#refusal()
  }

  /** Calls `end` at `close()`, before the ending, or now when it is over. Returns what takes that back. */
  atClose(end: () => void): () => void {
    const once = (): void => end()
    if (this.#closed !== null) end()
    else this.#atClose.add(once)
    return () => this.#atClose.delete(once)
  }

  /** Begins `work` unless it is over, and keeps it. */
  async call<T>(work: () => Promise<T>): Promise<T> {
    this.check()
    // Kept before it begins: its first lines may close.
    const done = deferred<void>()
    detach(this.keep(done.promise))
    try {
      return await work()
    } finally {
      done.resolve()
    }
  }

  /** Has `settled` wait for work that runs already. Its rejection stays for the caller to hear. */
  keep<T>(work: Promise<T>): Promise<T> {
    const kept = work.finally(() => this.#running.delete(work))
    this.#running.add(work)
    return kept
  }

  /** Resolves when nothing runs that is kept, also what that has begun meanwhile. Never rejects. */
  async settled(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
  }

  /** Waits for `work` as long as it is not over; then throws the refusal. What comes later goes to `giveBack`. */
  during<T>(work: PromiseLike<T>, giveBack?: GiveBack<T>): Promise<T> {
    const refuse = (): never => {
      throw this.#refusal()
    }
    return bounded(work, (cut) => this.atClose(cut), refuse, giveBack)
  }

  /** Calls `action` once after `ms`, unless it is over by then, and keeps what it returns. Returns what cancels it. */
  after(ms: number, kind: TimerKind, action: () => unknown): () => void {
    const due = (): void => {
      cancel()
      this.#act(action, null)
    }
    const timer = setTimeout(due, Math.max(0, ms))
    const cancel = this.#timed(timer, kind)
    return cancel
  }

  /** As `after`, again and again, also after a failure. A turn is left out while the promise of the last one is pending. */
  every(ms: number, kind: TimerKind, action: () => unknown): () => void {
    let runs = false
    const over = (): void => {
      runs = false
    }
    const timer = setInterval(() => {
      if (runs) return
      runs = true
      this.#act(action, over)
    }, ms)
    return this.#timed(timer, kind)
  }

  /**
   * Ends it: the first call runs `ending`, at once. That says in which order things end,
   * and for how long it waits for `settled()`. Without one, `settled()` is all.
   */
  close(ending: () => PromiseLike<unknown> | undefined = () => this.settled()): Promise<void> {
    if (this.#closed !== null) return this.#closed
    const closed = deferred<void>()
    this.#closed = closed.promise
    this.#stop?.abort(this.#refusal())
    for (const end of this.#atClose) {
      try {
        end()
      } catch (error) {
        tellDefect(error)
      }
    }
    this.#atClose.clear()
    const end = async (): Promise<void> => {
      await ending()
    }
    closed.resolve(end())
    return closed.promise
  }

  /** Ends it, and waits for nothing. */
  end(): void {
    if (this.#closed === null) detach(this.close(() => undefined))
  }

  #timed(timer: NodeJS.Timeout, kind: TimerKind): () => void {
    if (kind === 'idle') timer.unref()
    const forget = this.atClose(() => clearTimeout(timer))
    return () => {
      clearTimeout(timer)
      forget()
    }
  }

  #act(action: () => unknown, over: (() => void) | null): void {
    try {
      const work = action()
      if (isThenable(work)) return detach(this.keep(Promise.resolve(work)).finally(over))
    } catch (error) {
      tellDefect(error)
    }
    over?.()
  }
}
