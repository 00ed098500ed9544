/**
 * A `Cancellation` ends a transaction from outside: at its deadline, when its caller
 * gives up, or when the coordinator closes.
 *
 * Nearly every transaction ends by itself before that. So the AbortSignal is made
 * only when somebody asks for it, and all deadlines share one timer: both together
 * would cost more than the rest of the bookkeeping of a transaction.
 */
import { detach } from '../../std/async/detach.ts'
import { aborted, withCancellation } from '../../std/async/timeout.ts'
import type { TransactionClock } from '../clock.ts'

export class Cancellation {
  #isCancelled = false
  #reason: unknown
  #controller: AbortController | null = null
  readonly #listeners = new Set<() => void>()

  get isCancelled(): boolean {
    return this.#isCancelled
  }

  get reason(): unknown {
    return this.#reason
  }

  /** The same as a signal. */
  get signal(): AbortSignal {
    if (this.#controller === null) {
      this.#controller = new AbortController()
      if (this.#isCancelled) this.#controller.abort(this.#reason)
    }
    return this.#controller.signal
  }

  /** Once; later reasons are not heard. */
  cancel(reason: unknown): void {
    if (this.#isCancelled) return
    this.#isCancelled = true
    this.#reason = reason
    for (const listener of [...this.#listeners]) listener()
    this.#controller?.abort(reason)
  }

  /** `listener` is called when it is cut, and not when it was cut before. */
  on(listener: () => void): void {
    this.#listeners.add(listener)
  }

  off(listener: () => void): void {
    this.#listeners.delete(listener)
  }

  /** `race` without the cost of a signal: waits for `work` until it is cut. */
  race<T>(work: PromiseLike<T>): Promise<T | typeof aborted> {
    const watch = (onCancel: () => void): (() => void) => {
      if (this.#isCancelled) onCancel()
      else this.on(onCancel)
      return () => this.off(onCancel)
    }
    return withCancellation(work, watch, (): typeof aborted => aborted)
  }
}

interface DeadlineEntry {
  readonly expiresAt: number
  readonly onTimeout: () => void
}

/** Many deadlines with one timer, which runs only while there are some. */
export class Deadlines {
  readonly #clock: TransactionClock
  readonly #entries = new Set<DeadlineEntry>()
  #wake: AbortController | null = null
  /** When the timer ends. */
  #nextExpiresAt = Number.POSITIVE_INFINITY

  constructor(clock: TransactionClock) {
    this.#clock = clock
  }

  /** Calls `onTimeout` after `timeoutMs`, unless the function that it returns is called before. */
  add(timeoutMs: number, onTimeout: () => void): () => void {
    const entry: DeadlineEntry = { expiresAt: this.#clock.now() + timeoutMs, onTimeout }
    this.#entries.add(entry)
    if (this.#wake === null) detach(this.#run())
    else if (entry.expiresAt < this.#nextExpiresAt) this.#wake.abort(null)
    return () => {
      this.#entries.delete(entry)
      if (this.#entries.size === 0) this.#wake?.abort(null)
    }
  }

  async #run(): Promise<void> {
    while (this.#entries.size > 0) {
      this.#nextExpiresAt = Number.POSITIVE_INFINITY
      for (const { expiresAt } of this.#entries) this.#nextExpiresAt = Math.min(this.#nextExpiresAt, expiresAt)
      this.#wake = new AbortController()
      await this.#clock.pause(Math.max(0, this.#nextExpiresAt - this.#clock.now()), this.#wake.signal)
      const now = this.#clock.now()
      for (const entry of this.#entries) {
        if (entry.expiresAt > now) continue
        this.#entries.delete(entry)
        entry.onTimeout()
      }
    }
    this.#wake = null
  }
}
