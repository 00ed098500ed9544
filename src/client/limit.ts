/** The bounds of one wait: a time, and the signal of the caller. (`std/within.ts` is for Node.js alone.) */
import { answerLimit } from '../std/answer-limit.ts'

export class Limit {
  readonly #controller = new AbortController()
  readonly #outer: AbortSignal | undefined
  readonly #endLimit: (() => void) | undefined
  #cut: ((reason: unknown) => void) | undefined
  late = false

  /** `limitMs` may be infinite. With `lingers` the time ends only the wait, and the work goes on until `abort`. */
  constructor(limitMs: number, outer: AbortSignal | undefined, lingers = false) {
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
