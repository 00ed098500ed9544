/**
 * Holds lines of bulk requests, in order, until there is capacity to publish them to the command queue. A single
 * request is refused instead when there is no capacity.
 */
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { ValidatedCommand } from '../admission/validate.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'
import { IncomingCommand, type ValidationQueue } from '../admission/validation-queue.ts'
import { bulkQueueFullError, BulkQueue } from '../admission/bulk-queue.ts'
import type { CommandQueue } from './command-queue.ts'

class BulkLine extends IncomingCommand {
  readonly entry: ValidatedCommand
  readonly takenAt = performance.now()

  constructor(checked: ValidatedCommand, message: CommandMessage, caller: Caller) {
    super(message, caller)
    this.entry = checked
  }
}

export class BulkPublishQueue {
  readonly #queue: CommandQueue
  readonly #admission: AdmissionControl
  readonly #validationQueue: ValidationQueue
  readonly #bulkQueue: BulkQueue<BulkLine>

  constructor(queue: CommandQueue, admission: AdmissionControl, validationQueue: ValidationQueue, waitMsMax: number) {
    this.#queue = queue
    this.#admission = admission
    this.#validationQueue = validationQueue
    this.#bulkQueue = new BulkQueue(waitMsMax)
  }

  has(id: string): boolean {
    return this.#bulkQueue.has(id)
  }

  /** Like `CommandQueue.add`, but a line of a bulk request waits for capacity instead of being refused. */
  add(checked: ValidatedCommand, message: CommandMessage, caller: Caller): Taken {
    if (!message.patient) this.#bulkQueue.refuseOvertaking(checked.key)
    const mustQueue = message.patient && (!this.#bulkQueue.isEmpty || this.#admission.refusal(message.input.length) !== null)
    if (!mustQueue) return this.#queue.add(checked, message, caller)
    if (this.#bulkQueue.isFull) throw bulkQueueFullError
    const line = new BulkLine(checked, message, caller)
    this.#bulkQueue.push(line)
    return line
  }

  /** Publishes the waiting lines while there is capacity, and refuses lines that have waited too long. */
  drain(): void {
    this.#bulkQueue.drain(
      ({ message }) => this.#admission.refusal(message.input.length),
      (line, refusal) => {
        const { entry, message } = line
        const caller = line.detachCaller() as Caller
        try {
          if (refusal !== null) throw refusal
          line.delegateTo(this.#queue.add(entry, message, caller))
        } catch (error) {
          line.delegateTo(this.#validationQueue.refuse(message, caller, error))
        }
      },
    )
  }

  close(error: HeadraceError): void {
    for (const line of this.#bulkQueue.clear()) line.sendReply(error)
  }
}
