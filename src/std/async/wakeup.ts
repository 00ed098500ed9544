/**
 * A wake-up that cannot be lost, for one loop that looks for work and then waits:
 * one that comes while the loop looks is remembered, and its next wait ends at once.
 */
import { pause } from './backoff.ts'

export interface WaitLimits {
  /** Ends the wait. */
  readonly signal?: AbortSignal | undefined
  /** The longest wait; without it there is no timer. */
  readonly ms?: number | undefined
  /** The pause of another clock. */
  readonly pause?: (ms: number, signal: AbortSignal) => Promise<void>
}

export class Wakeup {
  #isPending = false
  readonly #waiters = new Set<() => void>()

  wake(): void {
    this.#isPending = this.#waiters.size === 0
    for (const end of this.#waiters) end()
  }

  /** Resolves at the next `wake()`, or at once when there was one since the last wait. Never rejects. Look again afterwards: it says nothing of why. */
  wait({ signal, ms, pause: wait = pause }: WaitLimits = {}): Promise<void> {
    if (signal?.aborted === true) return Promise.resolve()
    if (this.#isPending) {
      this.#isPending = false
      return Promise.resolve()
    }
    return new Promise((resolve) => {
      let timer: AbortController | undefined
      const end = (): void => {
        this.#waiters.delete(end)
        signal?.removeEventListener('abort', end)
        // With a reason: without one, an error with its stack is made.
        timer?.abort(null)
        resolve()
      }
      this.#waiters.add(end)
      signal?.addEventListener('abort', end)
      if (ms === undefined) return
      timer = new AbortController()
      wait(ms, timer.signal).then(end, end)
    })
  }
}
