/**
 * Follows checks through their `await`s, so that one that ends the process there is
 * known by its name. That costs every promise of the process a little, and every step
 * of a check two signs: it is for the time in which what ended the last owner comes again.
 */
import { promiseHooks } from 'node:v8'
import type { Sent } from './heartbeat-file.ts'

export interface Steps {
  /** The check of a message has the thread again. */
  enters(sent: Sent): void
  leaves(): void
}

export class Follower {
  /** Whose check has the thread: the promises that are made now are its own. */
  current: Sent | null = null
  readonly stop: () => void

  constructor(steps: Steps) {
    const makers = new WeakMap<Promise<unknown>, Sent>()
    this.stop = promiseHooks.createHook({
      init: (promise) => {
        if (this.current !== null) makers.set(promise, this.current)
      },
      before: (promise) => {
        this.current = makers.get(promise) ?? null
        if (this.current !== null) steps.enters(this.current)
      },
      after: (promise) => {
        this.current = null
        if (makers.has(promise)) steps.leaves()
      },
    }) as () => void
  }
}
