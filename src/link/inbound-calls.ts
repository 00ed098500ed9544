/** The calls that the owner has received from an edge and has not yet replied to. `outbound-calls.ts` is the edge's counterpart. */
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage, isInstance } from '../std/errors/thrown-values.ts'
import { type Caller, type CommandMessage, routingRules, isRequest, type Link, type Settled, type Taken } from './contract.ts'
import { protocolError, fitsFrame, type Frame, textBytesMax } from './frames.ts'
import { commandFlags, serializeError, toEdge } from './protocol.ts'

export interface InboundCall {
  readonly number: number
  /** Null if this call is not a command. */
  readonly command: string | null
  /** True if this call may have been resent after the previous owner started to validate it. */
  readonly mayBeResent: boolean
  /** False for an operator's call, which may take longer than a schema validation is allowed to. */
  readonly isFromCaller: boolean
  start(suspect: boolean): void
  refused(error: HeadraceError): void
}

export interface ReplyChannel {
  readonly client: number
  readonly isToNode: boolean
  trackCall(number: number, open: RemoteCaller | AbortController): void
  /** Throws 'link-broken' if there is no such method. */
  call(method: string, args: readonly unknown[], signal: AbortSignal): Promise<unknown>
  sendOutcome(number: number, outcome: Settled): void
  sendPersisted(number: number): void
  sendReply(number: number, kind: typeof toEdge.result | typeof toEdge.refused, text: string): void
}

export class RemoteCaller implements Caller, InboundCall {
  readonly number: number
  handle: Taken | null = null
  readonly #connection: ReplyChannel
  readonly #link: Link
  readonly #message: CommandMessage

  constructor(connection: ReplyChannel, link: Link, frame: Frame) {
    this.#connection = connection
    this.#link = link
    this.number = frame.number()
    const flags = frame.number()
    this.#message = {
      command: frame.text(),
      id: frame.text(),
      tenant: frame.text(),
      caller: frame.text(),
      input: frame.text(),
      traceparent: frame.text() || undefined,
      patient: (flags & commandFlags.patient) !== 0,
      prompt: (flags & commandFlags.prompt) !== 0,
      again: (flags & commandFlags.again) !== 0,
      suspect: (flags & commandFlags.suspect) !== 0,
    }
  }

  get sent(): readonly [client: number, number: number] {
    return [this.#connection.client, this.number]
  }

  get command(): string {
    return this.#message.command
  }

  get mayBeResent(): boolean {
    return this.#message.again
  }

  get isFromCaller(): boolean {
    return true
  }

  get isNode(): boolean {
    return this.#connection.isToNode
  }

  start(suspect: boolean): void {
    this.#connection.trackCall(this.number, this)
    this.handle = this.#link.take(suspect ? { ...this.#message, suspect } : this.#message, this)
  }

  settled(outcome: Settled): void {
    this.#connection.sendOutcome(this.number, outcome)
  }

  kept(): void {
    this.#connection.sendPersisted(this.number)
  }

  refused(error: HeadraceError): void {
    this.#connection.sendReply(this.number, toEdge.refused, serializeError(error))
  }
}

export class RemoteRequest implements InboundCall {
  readonly number: number
  readonly method: string
  readonly command = null
  readonly #connection: ReplyChannel
  readonly #args: readonly unknown[]

  constructor(connection: ReplyChannel, frame: Frame) {
    this.#connection = connection
    this.number = frame.number()
    this.method = frame.text()
    const args: unknown = JSON.parse(frame.text())
    if (!Array.isArray(args)) throw protocolError('a request without its arguments')
    this.#args = args
  }

  get mayBeResent(): boolean {
    return this.method === 'ask' || this.method === 'watch'
  }

  get isFromCaller(): boolean {
    return isRequest(this.method)
  }

  start(): void {
    const cancellation = new AbortController()
    this.#connection.trackCall(this.number, cancellation)
    this.#connection.call(this.method, this.#args, cancellation.signal).then(
      (result) => this.#sendResult(result),
      (error: unknown) => this.refused(error as HeadraceError),
    )
  }

  /** An oversized result becomes an error. The edge would reject its frame as invalid, and then repeat the request. */
  #sendResult(result: unknown): void {
    let text: string
    try {
      text = routingRules[this.method as keyof typeof routingRules].text ? String(result) : (JSON.stringify(result) ?? '')
    } catch (error) {
      this.refused(isInstance(error, RangeError) ? resultTooLargeError() : new HeadraceError('internal', errorMessage(error)))
      return
    }
    if (!fitsFrame(text)) this.refused(resultTooLargeError())
    else this.#connection.sendReply(this.number, toEdge.result, text)
  }

  refused(error: HeadraceError): void {
    this.#connection.sendReply(this.number, toEdge.refused, serializeError(error))
  }
}

const resultTooLargeError = (): HeadraceError =>
  new HeadraceError('message-too-large', `The result has more than ${textBytesMax} bytes. Request less data at a time.`)
