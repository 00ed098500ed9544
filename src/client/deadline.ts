/** The bounds of one wait: a time, and the signal of the caller. (`std/async/timeout.ts` is for Node.js alone.) */
import { ioTimeout } from '../std/async/io-timeout.ts'

export class Deadline {
  readonly #controller = new AbortController()
  readonly ms: number
  readonly #callerSignal: AbortSignal | undefined
  readonly #cancelTimer: (() => void) | undefined
  #rejectWait: ((reason: unknown) => void) | undefined
  isExpired = false
  /** When it is late, the work goes on until `abort`. */
  keepsRunning: boolean
  /** It was late before its time. */
  expiredEarly = false

  /** `limitMs` may be infinite. With `keepsRunning` the time ends only the wait, and the work goes on until `abort`. */
  constructor(limitMs: number, callerSignal: AbortSignal | undefined, keepsRunning = false) {
    this.ms = limitMs
    this.keepsRunning = keepsRunning
    this.#callerSignal = callerSignal
    if (callerSignal?.aborted === true) this.abort()
    callerSignal?.addEventListener('abort', this.abort)
    if (limitMs === Number.POSITIVE_INFINITY) return
    this.#cancelTimer = ioTimeout(limitMs, () => {
      this.isExpired = true
      if (keepsRunning) this.#rejectWait?.(undefined)
      else this.abort()
    })
  }

  /** Ends the wait now, and not the work. */
  expireEarly(): void {
    this.isExpired = true
    this.expiredEarly = true
    this.keepsRunning = true
    this.#rejectWait?.(undefined)
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  /** What `work` gives. Rejects when time is over or the signal aborts, also where code of the user does not heed it. */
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
