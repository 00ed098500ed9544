/**
 * A wake-up signal that cannot be lost, for a single loop that checks for work and then waits. A wake-up that arrives
 * while the loop is checking is remembered, so that the loop's next wait returns immediately.
 */
import { pause } from './backoff.ts'

export interface WaitLimits {
  readonly signal?: AbortSignal | undefined
  /** If omitted, no timer is started. */
  readonly ms?: number | undefined
  /** Replaces the function that waits for `ms`, so that a different clock can be used. */
  readonly pause?: (ms: number, signal: AbortSignal) => Promise<void>
}

export class Wakeup {
  #isPending = false
  readonly #waiters = new Set<() => void>()

  wake(): void {
    this.#isPending = this.#waiters.size === 0
    for (const end of this.#waiters) end()
  }

  /**
   * Resolves at the next `wake()`, or immediately if `wake()` was called since the last wait. Never rejects. The result
   * does not say why the wait ended, so check the condition again afterwards.
   */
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
        // Pass an explicit reason. Without one, `abort` creates an error and captures a stack trace.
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
