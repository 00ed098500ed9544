/** What the owner has heard from an edge and has not answered: the other end of `outbound-calls.ts`. */
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage, isInstance } from '../std/errors/thrown.ts'
import { type Caller, type CommandMessage, carriageOf, isRequest, type Link, type Settled, type Taken } from './contract.ts'
import { broken, fitsFrame, type Frame, textBytesMax } from './frames.ts'
import { commandFlags, errorText, toEdge } from './protocol.ts'

/** Something that an edge sent, and waits for. */
export interface Heard {
  readonly number: number
  /** Its name, if it is one. */
  readonly command: string | null
  /** Whether it may have been checked by the last owner. */
  readonly mayBeOld: boolean
  /** Else an operator asks, which may take longer than a schema. */
  readonly isOfCaller: boolean
  start(suspect: boolean): void
  refused(error: HeadraceError): void
}

/** The connection that it came by. */
export interface WayBack {
  readonly client: number
  readonly isToNode: boolean
  /** Remembers what the edge may still speak of. */
  opened(number: number, open: RemoteCaller | AbortController): void
  /** Finds the answer to a request. Throws 'link-broken' for a method that this version does not know. */
  call(method: string, given: readonly unknown[], signal: AbortSignal): Promise<unknown>
  settled(number: number, outcome: Settled): void
  kept(number: number): void
  answered(number: number, kind: typeof toEdge.answered | typeof toEdge.refused, text: string): void
}

/** A caller of an edge, as the owner sees it. */
export class RemoteCaller implements Caller, Heard {
  readonly number: number
  taken: Taken | null = null
  readonly #connection: WayBack
  readonly #link: Link
  readonly #message: CommandMessage

  constructor(connection: WayBack, link: Link, frame: Frame) {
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

  get mayBeOld(): boolean {
    return this.#message.again
  }

  get isOfCaller(): boolean {
    return true
  }

  get isNode(): boolean {
    return this.#connection.isToNode
  }

  start(suspect: boolean): void {
    this.#connection.opened(this.number, this)
    this.taken = this.#link.take(suspect ? { ...this.#message, suspect } : this.#message, this)
  }

  settled(outcome: Settled): void {
    this.#connection.settled(this.number, outcome)
  }

  kept(): void {
    this.#connection.kept(this.number)
  }

  refused(error: HeadraceError): void {
    this.#connection.answered(this.number, toEdge.refused, errorText(error))
  }
}

export class RemoteRequest implements Heard {
  readonly number: number
  readonly method: string
  readonly command = null
  readonly #connection: WayBack
  readonly #given: readonly unknown[]

  constructor(connection: WayBack, frame: Frame) {
    this.#connection = connection
    this.number = frame.number()
    this.method = frame.text()
    const given: unknown = JSON.parse(frame.text())
    if (!Array.isArray(given)) throw broken('a request without its arguments')
    this.#given = given
  }

  get mayBeOld(): boolean {
    return this.method === 'ask'
  }

  get isOfCaller(): boolean {
    return isRequest(this.method)
  }

  start(): void {
    const gone = new AbortController()
    this.#connection.opened(this.number, gone)
    this.#connection.call(this.method, this.#given, gone.signal).then(
      (answer) => this.#answer(answer),
      (error: unknown) => this.refused(error as HeadraceError),
    )
  }

  /** An answer that the edge would take for garbage is refused, or the edge would ask for it again. */
  #answer(answer: unknown): void {
    let text: string
    try {
      text = carriageOf[this.method as keyof typeof carriageOf].text ? String(answer) : (JSON.stringify(answer) ?? '')
    } catch (error) {
      this.refused(isInstance(error, RangeError) ? tooLarge() : new HeadraceError('internal', errorMessage(error)))
      return
    }
    if (!fitsFrame(text)) this.refused(tooLarge())
    else this.#connection.answered(this.number, toEdge.answered, text)
  }

  refused(error: HeadraceError): void {
    this.#connection.answered(this.number, toEdge.refused, errorText(error))
  }
}

const tooLarge = (): HeadraceError =>
  new HeadraceError('message-too-large', `The result has more than ${textBytesMax} bytes. Request less data at a time.`)
