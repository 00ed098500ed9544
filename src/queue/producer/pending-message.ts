/** A message between `publish` and its answer: waiting (for room) → queued → sent → kept, or refused with a reason. */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { NewMessage } from '../contract.ts'

interface Kept {
  readonly id: string
  readonly duplicate: boolean
}

/** Bytes of a message beside its body. */
const overheadBytes = 200

export class Pending {
  readonly message: NewMessage
  readonly bytes: number
  /** In milliseconds of `performance.now()`. */
  readonly calledAt = performance.now()
  /** On the same clock. Progress of the messages before it may put it off. */
  deadline: number
  readonly answer: Promise<Kept>
  /** It has room, and counts as on its way. */
  isAdmitted = false
  /** Its publisher is answered, which happens once. It is not sent any more. */
  isOver = false
  readonly #answered: (pending: Pending) => void
  #resolve!: (kept: Kept) => void
  #reject!: (error: unknown) => void

  constructor(message: NewMessage, timeoutMs: number, answered: (pending: Pending) => void) {
    this.message = message
    this.bytes = message.body.length + overheadBytes
    this.deadline = this.calledAt + timeoutMs
    this.#answered = answered
    this.answer = new Promise((resolve, reject) => {
      this.#resolve = resolve
      this.#reject = reject
    })
  }

  keep(duplicate: boolean): void {
    if (this.#leaves()) this.#resolve({ id: this.message.id, duplicate })
  }

  refuse(error: unknown): void {
    if (this.#leaves()) this.#reject(error)
  }

  #leaves(): boolean {
    if (this.isOver) return false
    this.isOver = true
    this.#answered(this)
    return true
  }
}

export const notDurableInTime = (topic: string, timeoutMs: number): HeadraceError =>
  new HeadraceError(
    'engine-timeout',
    `The message to '${topic}' was not confirmed as durable within ${timeoutMs} ms. Publish it again under the same id.`,
  )
