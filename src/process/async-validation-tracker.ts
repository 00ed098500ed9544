/**
 * Tracks input validations across `await`, so that an input can be identified even if its validation crashes the
 * process asynchronously. Tracking adds a small cost to every promise in the process, and two heartbeat writes to every
 * step of a validation. So it is enabled only after a crash, while the calls that may have caused the crash are being
 * resent.
 */
import { promiseHooks } from 'node:v8'
import type { MessageRef } from './heartbeat-file.ts'

export interface AsyncStepListener {
  /** Called when the validation of a message resumes after an `await`. */
  onEnter(sent: MessageRef): void
  onLeave(): void
}

export class AsyncTracker {
  /** The message whose validation is currently running. Any promise created during that time is attributed to this message. */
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
