/**
 * Represents a message from the call of `publish` until that call settles. The states are: waiting for capacity →
 * queued → sent → stored, or rejected with an error.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { NewMessage } from '../contract.ts'

interface PublishResult {
  readonly id: string
  readonly duplicate: boolean
}

/** The estimated size of a message without its body. */
const overheadBytes = 200

export class PendingMessage {
  readonly message: NewMessage
  readonly bytes: number
  readonly calledAt = performance.now()
  /** A `performance.now()` time, which may be extended while earlier messages make progress. */
  deadline: number
  readonly result: Promise<PublishResult>
  /** An admitted message counts towards the in-flight limits. */
  isAdmitted = false
  /** A message settles only once, and is not sent again afterwards. */
  isSettled = false
  readonly #onSettled: (pending: PendingMessage) => void
  #resolve!: (result: PublishResult) => void
  #reject!: (error: unknown) => void

  constructor(message: NewMessage, timeoutMs: number, onSettled: (pending: PendingMessage) => void) {
    this.message = message
    this.bytes = message.body.length + overheadBytes
    this.deadline = this.calledAt + timeoutMs
    this.#onSettled = onSettled
    this.result = new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  resolve(duplicate: boolean): void {
    if (this.#settle()) this.#resolve({ id: this.message.id, duplicate })
  }

  reject(error: unknown): void {
    if (this.#settle()) this.#reject(error)
  }

  #settle(): boolean {
    if (this.isSettled) return false
    this.isSettled = true
    this.#onSettled(this)
    return true
  }
}

export const publishTimeoutError = (topic: string, timeoutMs: number): HeadraceError =>
  new HeadraceError(
    'engine-timeout',
    `The message to '${topic}' was not confirmed as durable within ${timeoutMs} ms. Publish it again under the same id.`,
  )
