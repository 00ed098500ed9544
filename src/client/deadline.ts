/** The bounds of one wait: a time, and the signal of the caller. (`std/async/timeout.ts` is for Node.js alone.) */
import { answerLimit } from '../std/async/io-timeout.ts'

export class Limit {
  readonly #controller = new AbortController()
  readonly ms: number
  readonly #outer: AbortSignal | undefined
  readonly #endLimit: (() => void) | undefined
  #cut: ((reason: unknown) => void) | undefined
  late = false
  /** When it is late, the work goes on until `abort`. */
  lingers: boolean
  /** It was late before its time. */
  lapsed = false

  /** `limitMs` may be infinite. With `lingers` the time ends only the wait, and the work goes on until `abort`. */
  constructor(limitMs: number, outer: AbortSignal | undefined, lingers = false) {
    this.ms = limitMs
    this.lingers = lingers
    this.#outer = outer
    if (outer?.aborted === true) this.abort()
    outer?.addEventListener('abort', this.abort)
    if (limitMs === Number.POSITIVE_INFINITY) return
    this.#endLimit = answerLimit(limitMs, () => {
      this.late = true
      if (lingers) this.#cut?.(undefined)
      else this.abort()
    })
  }

  /** Ends the wait now, and not the work. */
  lapse(): void {
    this.late = true
    this.lapsed = true
    this.lingers = true
    this.#cut?.(undefined)
  }

  get signal(): AbortSignal {
    return this.#controller.signal
  }

  /** What `work` gives. Rejects when time is over or the signal aborts, also where code of the user does not heed it. */
  on<T>(work: T | PromiseLike<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#cut = reject
      if (this.signal.aborted) reject(this.signal.reason)
      Promise.resolve(work).then(resolve, reject)
    })
  }

  readonly abort = (): void => {
    this.#controller.abort(this.#outer?.reason)
    this.#cut?.(this.signal.reason)
  }

  end(): void {
    this.#endLimit?.()
    this.#outer?.removeEventListener('abort', this.abort)
  }
}
