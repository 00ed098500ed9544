/**
 * Follows checks through their `await`s, so that one that ends the process there is
 * known by its name. That costs every promise of the process a little, and every step
 * of a check two signs: it is for the time in which what ended the last owner comes again.
 */
import { promiseHooks } from 'node:v8'
import type { MessageRef } from './heartbeat-file.ts'

export interface AsyncStepListener {
  /** The check of a message has the thread again. */
  onEnter(sent: MessageRef): void
  onLeave(): void
}

export class AsyncTracker {
  /** Whose check has the thread: the promises that are made now are its own. */
  current: MessageRef | null = null
  readonly stop: () => void

  constructor(listener: AsyncStepListener) {
    const messageByPromise = new WeakMap<Promise<unknown>, MessageRef>()
    this.stop = promiseHooks.createHook({
      init: (promise) => {
        if (this.current !== null) messageByPromise.set(promise, this.current)
      },
      before: (promise) => {
        this.current = messageByPromise.get(promise) ?? null
        if (this.current !== null) listener.onEnter(this.current)
      },
      after: (promise) => {
        this.current = null
        if (messageByPromise.has(promise)) listener.onLeave()
      },
    }) as () => void
  }
}
