/** A message between `publish` and its answer: waiting (for room) → queued → sent → kept, or refused with a reason. */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { NewMessage } from '../contract.ts'

interface PublishResult {
  readonly id: string
  readonly duplicate: boolean
}

/** Bytes of a message beside its body. */
const overheadBytes = 200

export class PendingMessage {
  readonly message: NewMessage
  readonly bytes: number
  /** In milliseconds of `performance.now()`. */
  readonly calledAt = performance.now()
  /** On the same clock. Progress of the messages before it may put it off. */
  deadline: number
  readonly result: Promise<PublishResult>
  /** It has room, and counts as on its way. */
  isAdmitted = false
  /** Its publisher is answered, which happens once. It is not sent any more. */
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
