/** Limits one wait by a timeout and by the caller's signal. `std/async/timeout.ts` would work only in Node.js. */
import { ioTimeout } from '../std/async/io-timeout.ts'

export class Deadline {
  readonly #controller = new AbortController()
  ms: number
  readonly #callerSignal: AbortSignal | undefined
  #cancelTimer: (() => void) | undefined
  #rejectWait: ((reason: unknown) => void) | undefined
  isExpired = false
  /** If true, the work continues after the deadline has expired, until `abort` is called. */
  keepsRunning: boolean
  expiredEarly = false
  /** Called at the timeout. Returns the number of milliseconds by which the timeout is extended. */
  extension: (() => number) | undefined

  /** `limitMs` may be `Infinity`. */
  constructor(limitMs: number, callerSignal: AbortSignal | undefined, keepsRunning = false) {
    this.ms = limitMs
    this.keepsRunning = keepsRunning
    this.#callerSignal = callerSignal
    if (callerSignal?.aborted === true) this.abort()
    callerSignal?.addEventListener('abort', this.abort)
    if (limitMs !== Number.POSITIVE_INFINITY) this.#expireIn(limitMs)
  }

  #expireIn(ms: number): void {
    this.#cancelTimer = ioTimeout(ms, () => {
      const extraMs = this.extension?.() ?? 0
      if (extraMs > 0) {
        this.ms += extraMs
        return this.#expireIn(extraMs)
      }
      this.isExpired = true
      if (this.keepsRunning) this.#rejectWait?.(undefined)
      else this.abort()
    })
  }

  /** Ends the wait immediately, but does not abort the work. */
  expireEarly(): void {
    this.isExpired = true
    this.expiredEarly = true
    this.keepsRunning = true
    this.#rejectWait?.(undefined)
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  /** Rejects when the deadline expires or the signal aborts, even if the user's code ignores the signal. */
  race<T>(work: T | PromiseLike<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#rejectWait = reject
      if (this.signal.aborted) reject(this.signal.reason)
      Promise.resolve(work).then(resolve, reject)
    })
  }

  readonly abort = (): void => {
    this.#controller.abort(this.#callerSignal?.reason)
    this.#rejectWait?.(this.signal.reason)
  }

  end(): void {
    this.#cancelTimer?.()
    this.#callerSignal?.removeEventListener('abort', this.abort)
  }
}
