/** What an edge has sent and has no answer for: it can be sent again to the next owner. */
import type { Deferred } from '../std/async/deferred.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { type Caller, type CommandMessage, carriageOf, type OperationName, type RequestName, type Taken } from './contract.ts'
import type { FrameWriter } from './frames.ts'
import { commandFlags, toOwner } from './protocol.ts'

/** The answer to a request that is asked only once, when its owner has gone. */
export const endedBefore = (): HeadraceError =>
  new HeadraceError('not-ready', 'The owner exited before it replied. Check whether the operation was carried out.')

export interface Sent {
  /** UTF-16 units of its text. */
  readonly units: number
  /** An owner may have done what must not be done twice. */
  readonly mayBeDone: boolean
  write(frames: FrameWriter): void
  failed(error: HeadraceError): void
}

interface Keeper {
  keep(number: number): void
}

export class SentCommand implements Sent, Taken {
  readonly number: number
  readonly caller: Caller
  readonly #client: Keeper
  readonly #message: CommandMessage
  #keep = false
  #sent = false

  constructor(client: Keeper, number: number, message: CommandMessage, caller: Caller) {
    this.#client = client
    this.number = number
    this.#message = message
    this.caller = caller
  }

  get units(): number {
    return this.#message.input.length
  }

  get command(): string {
    return this.#message.command
  }

  /** An owner has it, or had it. */
  get mayBeDone(): boolean {
    return this.#sent || this.#message.again
  }

  keep(): void {
    this.#keep = true
    this.#client.keep(this.number)
  }

  write(frames: FrameWriter): void {
    const { command, id, tenant, caller, input, patient, prompt, suspect, traceparent = '' } = this.#message
    frames.begin(toOwner.command)
    frames.number(this.number)
    frames.number(
      (patient ? commandFlags.patient : 0) |
        (prompt ? commandFlags.prompt : 0) |
        (this.mayBeDone ? commandFlags.again : 0) |
        (suspect ? commandFlags.suspect : 0),
    )
    frames.text(command)
    frames.text(id)
    frames.text(tenant)
    frames.text(caller)
    frames.text(input)
    frames.text(traceparent)
    this.#sent = true
    if (!this.#keep) return
    frames.begin(toOwner.keep)
    frames.number(this.number)
  }

  failed(error: HeadraceError): void {
    this.caller.refused(error)
  }
}

export class SentRequest implements Sent {
  readonly number: number
  readonly method: OperationName | RequestName
  readonly answer: Deferred<string>
  readonly #given: string
  /** How often it was sent. */
  sent = 0

  constructor(number: number, method: OperationName | RequestName, given: string, answer: Deferred<string>) {
    this.number = number
    this.method = method
    this.#given = given
    this.answer = answer
  }

  get units(): number {
    return this.#given.length
  }

  get mayBeDone(): boolean {
    return this.sent > 0 && carriageOf[this.method].once === true
  }

  write(frames: FrameWriter): void {
    this.sent += 1
    frames.begin(toOwner.request)
    frames.number(this.number)
    frames.text(this.method)
    frames.text(this.#given)
  }

  failed(error: HeadraceError): void {
    this.answer.reject(error)
  }
}
