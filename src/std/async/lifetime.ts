/**
 * The standard mechanism for closing things. Everything that can end has a `Lifetime`: for example an engine, a
 * consumer, one connection in a series of reconnects, or one term as the owner.
 *
 *   open ── close() ──> closing ── shutdown has finished ──> closed
 *
 * From the moment that `close()` is called:
 * - No new call starts, and no timer fires.
 * - Callers that wait in `untilClosed` are rejected immediately, and results that arrive later are released.
 * - Every `close()` returns the same promise, even a `close()` that the shutdown function itself calls.
 *
 * A request that was made under one lifetime must not have its response handled under the next lifetime. To ensure
 * this, store the lifetime in a constant before the `await`, and wait with `untilClosed`.
 */
import { setMaxListeners } from 'node:events'
import { InFlightMap } from '../collections/in-flight-map.ts'
import { detach, reportDefect } from './detach.ts'
import { isThenable } from './thenable.ts'
import { withCancellation, type Release } from './timeout.ts'
import { Wakeup } from './wakeup.ts'

/** A 'busy' timer keeps the process alive. An 'idle' timer does not. */
export type TimerKind = 'busy' | 'idle'

export class Lifetime {
  readonly #closedError: () => Error
  readonly #closeListeners = new InFlightMap<object, () => void>()
  readonly #idle = new Wakeup()
  #runningCount = 0
  #abortController: AbortController | null = null
  #closed: Promise<void> | null = null

  /** `closedError` creates the error that callers receive once `close()` has been called. */
  constructor(closedError: () => Error = () => new Error('It is closed.')) {
    this.#closedError = closedError
  }

  get isClosed(): boolean {
    return this.#closed !== null
  }

  /** Aborts when `close()` is called, with the closed error as its reason. It allows any number of listeners. */
  get signal(): AbortSignal {
    if (this.#abortController === null) {
      this.#abortController = new AbortController()
      setMaxListeners(0, this.#abortController.signal)
      if (this.#closed !== null) this.#abortController.abort(this.#closedError())
    }
    return this.#abortController.signal
  }

  throwIfClosed(): void {
    if (this.#closed !== null) throw this.#closedError()
  }

  /**
   * Calls `end` before the shutdown function runs, or at once if already closed. Returns a function that removes the
   * listener.
   */
  onClose(end: () => void): () => void {
    const key = {}
    if (this.#closed !== null) end()
    else this.#closeListeners.set(key, end)
    return () => this.#closeListeners.delete(key)
  }

  /** Starts `work` and tracks it, so that `settled` waits for it. Rejects without starting the work after `close()`. */
  async call<T>(work: () => Promise<T>): Promise<T> {
    this.throwIfClosed()
    // Track the call before starting it, because the synchronous part of `work` may already call `close()`.
    const done = Promise.withResolvers<void>()
    detach(this.track(done.promise))
    try {
      return await work()
    } finally {
      done.resolve()
    }
  }

  /** Makes `settled` wait for work that is already running. The caller must still handle a rejection of the returned promise. */
  track<T>(work: Promise<T>): Promise<T> {
    this.#runningCount += 1
    return work.then(this.#onFinished, this.#onFailed)
  }

  /** Resolves when all tracked work has finished, including tracked work that starts during the wait. Never rejects. */
  async settled(): Promise<void> {
    while (this.#runningCount > 0) await this.#idle.wait()
  }

  /**
   * Waits for `work`, but rejects with the closed error at `close()`. A result that arrives after that is passed to
   * `release`.
   */
  untilClosed<T>(work: PromiseLike<T>, release?: Release<T>): Promise<T> {
    const throwClosed = (): never => {
      throw this.#closedError()
    }
    return withCancellation(work, (cancel) => this.onClose(cancel), throwClosed, release)
  }

  /** Calls `action` once after `ms`, and `settled` waits for its promise. Returns a function that cancels the timer. */
  after(ms: number, kind: TimerKind, action: () => unknown): () => void {
    const onDue = (): void => {
      cancel()
      this.#runAction(action, null)
    }
    const timer = setTimeout(onDue, Math.max(0, ms))
    const cancel = this.#registerTimer(timer, kind)
    return cancel
  }

  /** Like `after`, but repeats, even after a failure. A call is skipped while the promise of the previous call is pending. */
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
   * The first call runs `shutdown` immediately. `shutdown` determines the order in which resources are closed, and how
   * long to wait for the work in flight (`settled()`). The default only waits for that work.
   */
  close(shutdown: () => PromiseLike<unknown> | undefined = () => this.settled()): Promise<void> {
    if (this.#closed !== null) return this.#closed
    const closed = Promise.withResolvers<void>()
    this.#closed = closed.promise
    this.#abortController?.abort(this.#closedError())
    for (const end of this.#closeListeners.values()) {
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

  /** Closes without waiting for the work in flight. */
  end(): void {
    if (this.#closed === null) detach(this.close(() => undefined))
  }

  readonly #onFinished = <T>(result: T): T => {
    if (--this.#runningCount === 0) this.#idle.wake()
    return result
  }

  readonly #onFailed = (error: unknown): never => {
    throw this.#onFinished(error)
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
