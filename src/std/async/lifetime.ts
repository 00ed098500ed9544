/**
 * The one way to close. Whatever has an end has a lifetime: an engine, a consumer,
 * one connection of several in a row, one turn as the owner.
 *
 *   open ── close() ──> closing ── its ending has run ──> closed
 *
 * What must hold from the moment of `close()`:
 * - no call begins, and no timer fires;
 * - who waits in `untilClosed` is refused at once, and what comes for him later is given back;
 * - every `close()` gives the same promise, also one that the ending itself makes.
 *
 * What was asked under one lifetime is not answered under the next: take the lifetime
 * into a constant before the `await`, and wait with `untilClosed`.
 */
import { setMaxListeners } from 'node:events'
import { deferred } from './deferred.ts'
import { detach, reportDefect } from './detach.ts'
import { isThenable } from './thenable.ts'
import { withCancellation, type Release } from './timeout.ts'

/** A timer that is `busy` keeps the process alive, one that is `idle` does not. */
export type TimerKind = 'busy' | 'idle'

export class Lifetime {
  readonly #closedError: () => Error
  readonly #running = new Set<Promise<unknown>>()
  readonly #closeListeners = new Set<() => void>()
  #abortController: AbortController | null = null
  #closed: Promise<void> | null = null

  /** `closedError` makes the error of those who come too late. */
  constructor(closedError: () => Error = () => new Error('It is closed.')) {
    this.#closedError = closedError
  }

  /** Whether `close()` was called. */
  get isClosed(): boolean {
    return this.#closed !== null
  }

  /** Aborts at `close()`, with the refusal as its reason. Any number may listen. */
  get signal(): AbortSignal {
    if (this.#abortController === null) {
      this.#abortController = new AbortController()
      setMaxListeners(0, this.#abortController.signal)
      if (this.#closed !== null) this.#abortController.abort(this.#closedError())
    }
    return this.#abortController.signal
  }

  /** Throws the refusal when it is over. */
  throwIfClosed(): void {
    if (this.#closed !== null) throw this.#closedError()
  }

  /** Calls `end` at `close()`, before the ending, or now when it is over. Returns what takes that back. */
  onClose(end: () => void): () => void {
    const once = (): void => end()
    if (this.#closed !== null) end()
    else this.#closeListeners.add(once)
    return () => this.#closeListeners.delete(once)
  }

  /** Begins `work` unless it is over, and keeps it. */
  async call<T>(work: () => Promise<T>): Promise<T> {
    this.throwIfClosed()
    // Kept before it begins: its first lines may close.
    const done = deferred<void>()
    detach(this.track(done.promise))
    try {
      return await work()
    } finally {
      done.resolve()
    }
  }

  /** Has `settled` wait for work that runs already. Its rejection stays for the caller to hear. */
  track<T>(work: Promise<T>): Promise<T> {
    const tracked = work.finally(() => this.#running.delete(work))
    this.#running.add(work)
    return tracked
  }

  /** Resolves when nothing runs that is kept, also what that has begun meanwhile. Never rejects. */
  async settled(): Promise<void> {
    while (this.#running.size > 0) await Promise.allSettled(this.#running)
  }

  /** Waits for `work` as long as it is not over; then throws the refusal. What comes later goes to `release`. */
  untilClosed<T>(work: PromiseLike<T>, release?: Release<T>): Promise<T> {
    const throwClosed = (): never => {
      throw this.#closedError()
    }
    return withCancellation(work, (cancel) => this.onClose(cancel), throwClosed, release)
  }

  /** Calls `action` once after `ms`, unless it is over by then, and keeps what it returns. Returns what cancels it. */
  after(ms: number, kind: TimerKind, action: () => unknown): () => void {
    const onDue = (): void => {
      cancel()
      this.#runAction(action, null)
    }
    const timer = setTimeout(onDue, Math.max(0, ms))
    const cancel = this.#registerTimer(timer, kind)
    return cancel
  }

  /** As `after`, again and again, also after a failure. A turn is left out while the promise of the last one is pending. */
  every(ms: number, kind: TimerKind, action: () => unknown): () => void {
    let isRunning = false
    const onDone = (): void => {
      isRunning = false
    }
    const timer = setInterval(() => {
      if (isRunning) return
      isRunning = true
      this.#runAction(action, onDone)
    }, ms)
    return this.#registerTimer(timer, kind)
  }

  /**
   * Ends it: the first call runs `shutdown`, at once. That says in which order things end,
   * and for how long it waits for `settled()`. Without one, `settled()` is all.
   */
  close(shutdown: () => PromiseLike<unknown> | undefined = () => this.settled()): Promise<void> {
    if (this.#closed !== null) return this.#closed
    const closed = deferred<void>()
    this.#closed = closed.promise
    this.#abortController?.abort(this.#closedError())
    for (const end of this.#closeListeners) {
      try {
        end()
      } catch (error) {
        reportDefect(error)
      }
    }
    this.#closeListeners.clear()
    const end = async (): Promise<void> => {
      await shutdown()
    }
    closed.resolve(end())
    return closed.promise
  }

  /** Ends it, and waits for nothing. */
  end(): void {
    if (this.#closed === null) detach(this.close(() => undefined))
  }

  #registerTimer(timer: NodeJS.Timeout, kind: TimerKind): () => void {
    if (kind === 'idle') timer.unref()
    const removeListener = this.onClose(() => clearTimeout(timer))
    return () => {
      clearTimeout(timer)
      removeListener()
    }
  }

  #runAction(action: () => unknown, onDone: (() => void) | null): void {
    try {
      const work = action()
      if (isThenable(work)) return detach(this.track(Promise.resolve(work)).finally(onDone))
    } catch (error) {
      reportDefect(error)
    }
    onDone?.()
  }
}
