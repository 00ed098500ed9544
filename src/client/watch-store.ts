/** The state of one watch, in the form that React's `useSyncExternalStore` reads. The watch runs while it has a listener. */
import { whilePageIsUsed } from './page-state.ts'
import type { WatchSnapshot } from './types.ts'
import { WatchLoop, type WatchRequest } from './watch-loop.ts'
import type { WatchResult } from './watch-stream.ts'

export const firstSnapshot: WatchSnapshot<never> = Object.freeze({ status: 'connecting', result: undefined, error: undefined })

export class WatchStore<Result> {
  snapshot: WatchSnapshot<Result> = firstSnapshot
  newest: WatchResult | null = null
  readonly #request: WatchRequest
  readonly #listeners = new Set<{ readonly listener: () => void }>()
  /** Aborts when the watch ends, or loses its last listener. */
  #running: AbortController | undefined

  constructor(request: WatchRequest) {
    this.#request = request
  }

  readonly subscribe = (listener: () => void): (() => void) => {
    const subscription = { listener }
    this.#listeners.add(subscription)
    if (this.#listeners.size === 1) this.#start()
    return () => {
      if (this.#listeners.delete(subscription) && this.#listeners.size === 0) this.#running?.abort()
    }
  }

  #start(): void {
    const { signal: callerSignal, whileHidden, onError } = this.#request
    if (callerSignal?.aborted === true) return this.#set('ended')
    const running = new AbortController()
    let hasEnded = false
    const end = (error?: unknown): void => {
      hasEnded = true
      running.abort()
      this.#set('ended', error as Error | undefined)
    }
    const onAbort = (): void => end()
    this.#running = running
    callerSignal?.addEventListener('abort', onAbort)
    running.signal.addEventListener('abort', () => callerSignal?.removeEventListener('abort', onAbort))
    whilePageIsUsed(running.signal, whileHidden, (signal) => {
      const loop = new WatchLoop(this.#request, signal, this.newest, {
        onResult: (result) => {
          // An unchanged result keeps its identity.
          if (result.text !== this.newest?.text) this.newest = result
          this.#set('live')
        },
        onError: (error) => {
          this.#set('connecting', error)
          onError?.(error)
        },
      })
      signal.addEventListener('abort', () => hasEnded || this.#set('connecting'))
      loop.run().catch((error: unknown) => signal.aborted || end(error))
    })
    if (!running.signal.aborted) this.#set('connecting')
  }

  #set(status: WatchSnapshot<Result>['status'], error?: Error): void {
    const [before, result] = [this.snapshot, this.newest?.value as Result | undefined]
    if (before.status === status && before.error === error && before.result === result) return
    this.snapshot = { status, result, error } as WatchSnapshot<Result>
    for (const { listener } of [...this.#listeners]) {
      try {
        listener()
      } catch (thrown) {
        // The error is reported as uncaught, and cannot break the stream of other watches.
        queueMicrotask(() => {
          throw thrown
        })
      }
    }
  }
}
