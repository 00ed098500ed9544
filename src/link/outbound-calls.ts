/** The calls that an edge has sent and that have no reply yet. The edge stores them so that it can resend them to the next owner. */
import { HeadraceError } from '../std/errors/errors.ts'
import { type Caller, type CommandMessage, routingRules, type OperationName, type RequestName, type Taken } from './contract.ts'
import type { FrameWriter } from './frames.ts'
import { commandFlags, toOwner } from './protocol.ts'

/** The error for a non-idempotent request, which is never resent. */
export const ownerExitedError = (): HeadraceError =>
  new HeadraceError('not-ready', 'The owner exited before it replied. Check whether the operation was carried out.')

export interface OutboundCall {
  /** The size of the call's payload, in UTF-16 code units. */
  readonly units: number
  /** True if an owner may already have executed this call, and the call must not take effect twice. */
  readonly mayHaveRun: boolean
  write(frames: FrameWriter): void
  fail(error: HeadraceError): void
}

/** The messages with which a caller stops waiting for an outcome. */
export type WaitEnd = typeof toOwner.persist | typeof toOwner.cancel

interface WaitEndSender {
  sendWaitEnd(kind: WaitEnd, number: number): void
}

export class OutboundCommand implements OutboundCall, Taken {
  readonly number: number
  readonly caller: Caller
  readonly #client: WaitEndSender
  readonly #message: CommandMessage
  #waitEnd: WaitEnd | null = null
  attempts = 0
  /** The time when the command first lost its connection to an owner, on the monotonic clock. */
  interruptedAt: number | undefined

  constructor(client: WaitEndSender, number: number, message: CommandMessage, caller: Caller) {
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

  get mayHaveRun(): boolean {
    return this.attempts > 0 || this.#message.again
  }

  keep(): void {
    this.#endWait(toOwner.persist)
  }

  leave(): void {
    this.#endWait(toOwner.cancel)
  }

  #endWait(kind: WaitEnd): void {
    this.#waitEnd = kind
    this.#client.sendWaitEnd(kind, this.number)
  }

  write(frames: FrameWriter): void {
    const { command, id, tenant, caller, input, patient, prompt, suspect, traceparent = '' } = this.#message
    frames.begin(toOwner.command)
    frames.number(this.number)
    frames.number(
      (patient ? commandFlags.patient : 0) |
        (prompt ? commandFlags.prompt : 0) |
        (this.mayHaveRun ? commandFlags.again : 0) |
        (suspect ? commandFlags.suspect : 0),
    )
    frames.text(command)
    frames.text(id)
    frames.text(tenant)
    frames.text(caller)
    frames.text(input)
    frames.text(traceparent)
    this.attempts += 1
    if (this.#waitEnd === null) return
    frames.begin(this.#waitEnd)
    frames.number(this.number)
  }

  fail(error: HeadraceError): void {
    this.caller.refused(error)
  }
}

export class OutboundRequest implements OutboundCall {
  readonly number: number
  readonly method: OperationName | RequestName
  readonly reply: PromiseWithResolvers<string>
  readonly #argsJson: string
  attempts = 0

  constructor(number: number, method: OperationName | RequestName, argsJson: string, reply: PromiseWithResolvers<string>) {
    this.number = number
    this.method = method
    this.#argsJson = argsJson
    this.reply = reply
  }

  get units(): number {
    return this.#argsJson.length
  }

  get mayHaveRun(): boolean {
    return this.attempts > 0 && routingRules[this.method].once === true
  }

  write(frames: FrameWriter): void {
    this.attempts += 1
    frames.begin(toOwner.request)
    frames.number(this.number)
    frames.text(this.method)
    frames.text(this.#argsJson)
  }

  fail(error: HeadraceError): void {
    this.reply.reject(error)
  }
}
