/**
 * A `Cancellation` aborts a transaction from outside: when its deadline expires, when the caller's signal aborts, or
 * when the coordinator closes.
 *
 * Nearly every transaction finishes before any of these events. The AbortSignal is therefore created only on demand,
 * and all deadlines share one timer. A signal and a timer per transaction would cost more than the rest of the
 * transaction's bookkeeping.
 */
import { detach } from '../../../std/async/detach.ts'
import { aborted, withCancellation } from '../../../std/async/timeout.ts'
import { InFlightMap } from '../../../std/collections/in-flight-map.ts'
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

  get signal(): AbortSignal {
    if (this.#controller === null) {
      this.#controller = new AbortController()
      if (this.#isCancelled) this.#controller.abort(this.#reason)
    }
    return this.#controller.signal
  }

  /** Only the first call has an effect. */
  cancel(reason: unknown): void {
    if (this.#isCancelled) return
    this.#isCancelled = true
    this.#reason = reason
    for (const listener of [...this.#listeners]) listener()
    this.#controller?.abort(reason)
  }

  /** The listener is never called if the transaction is already cancelled. */
  on(listener: () => void): void {
    this.#listeners.add(listener)
  }

  off(listener: () => void): void {
    this.#listeners.delete(listener)
  }

  /** Like `withAbort`, but without the cost of creating an AbortSignal. */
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

/** The timer runs only while at least one deadline is pending. */
export class Deadlines {
  readonly #clock: TransactionClock
  readonly #entries = new InFlightMap<DeadlineEntry, DeadlineEntry>()
  #wake: AbortController | null = null
  #nextExpiresAt = Number.POSITIVE_INFINITY

  constructor(clock: TransactionClock) {
    this.#clock = clock
  }

  /** Returns a function that cancels the timeout. */
  add(timeoutMs: number, onTimeout: () => void): () => void {
    const entry: DeadlineEntry = { expiresAt: this.#clock.now() + timeoutMs, onTimeout }
    this.#entries.set(entry, entry)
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
      for (const { expiresAt } of this.#entries.values()) this.#nextExpiresAt = Math.min(this.#nextExpiresAt, expiresAt)
      this.#wake = new AbortController()
      await this.#clock.pause(Math.max(0, this.#nextExpiresAt - this.#clock.now()), this.#wake.signal)
      const now = this.#clock.now()
      for (const entry of this.#entries.values()) {
        if (entry.expiresAt > now) continue
        this.#entries.delete(entry)
        entry.onTimeout()
      }
    }
    this.#wake = null
  }
}
