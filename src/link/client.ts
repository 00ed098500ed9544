/**
 * The link of an edge to an owner in another process.
 *
 *   starting ──connected──> owned ──connection lost──> away ──connected──> owned
 *                                                       └──awayMsMax──> lost ──connected──> owned
 *
 * What was sent is kept until its answer. When the owner has gone, all of it is
 * sent again to the next one, in its old order and under its old numbers, from
 * which the next owner tells those that were in the batch of the last one.
 * Callers only wait a little longer. When no owner comes within `awayMsMax`,
 * they hear 'outcome-unknown', and new ones 'not-ready', until one comes.
 */
import type { Socket } from 'node:net'
import type { Limits } from '../app/options.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach, tellDefect } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Numbered } from '../std/collections/sequence-map.ts'
import {
  type AppDescription,
  type Caller,
  type CommandAddress,
  type CommandMessage,
  carriageOf,
  type IdentityRule,
  type Link,
  type OperationName,
  type Operations,
  type OutcomeState,
  operationNames,
  type QueryMessage,
  type RequestName,
  type Sender,
  type Settled,
  type Taken,
} from './contract.ts'
import { broken, fitsFrame, type Frame, FrameWriter, textBytesMax } from './frames.ts'
import { Line } from './reconnecting-socket.ts'
import { operationsBy } from './forward.ts'
import { errorOf, nobody, signOfLife, statuses, toEdge, toOwner } from './protocol.ts'
import { endedBefore, type Sent, SentCommand, SentRequest } from './outbound-calls.ts'
import { traced } from './tracing.ts'

export interface LinkClientOptions {
  /** Connects to the owner; each owner is found there after the last. Null while nobody knows where. */
  readonly connect: () => Socket | null
  /** Longest time without an owner for which callers wait, in milliseconds. */
  readonly awayMsMax: number
  /** Commands and requests that wait for an answer; past it 'overloaded'. */
  readonly waitingMax: number
  /** UTF-16 units of their texts; past it 'overloaded'. */
  readonly waitingUnitsMax: number
  /** An owner is on its way: callers wait for the first one, too. */
  readonly expected?: boolean
  /** By the name of a request that runs code of the app: the processes that may end while they have it, since it may be what ends them. */
  readonly requestTriesMax?: Readonly<Record<string, number>>
  /** Asks for signs of life also while nothing waits. */
  readonly asksWhenIdle?: boolean
  /** The owner has gone. */
  readonly gone?: () => void
}

/** What was sent may not have been read when a sign of life takes longer, in milliseconds. */
const unreadMsMax = 200
/**
 * An owner checks the input of a query itself. Who is calling, it asks the authenticator: that cannot end it.
 * A query has to outlast a command that ends its owners: five of them, with the default of `retries`.
 */
const requestTriesDefault: Readonly<Record<string, number>> = { ask: 8 }

type LinkState = 'starting' | 'owned' | 'away' | 'lost' | 'closed'

export class LinkClient implements Link {
  readonly operations: Operations = operationsBy(operationNames, (name, given) => this.#request(name, given))
  /** What this process adds to the metrics of the node, as a JSON list. */
  figures: () => Promise<string> = async () => '[]'
  readonly #options: LinkClientOptions
  readonly #line: Line
  /** By number, in the order in which they were given. */
  readonly #waiting = new Numbered<Sent>()
  #frames = new FrameWriter()
  /** Outcomes that came in this turn of the event loop, and are told at its end. */
  readonly #settled: { readonly caller: Caller; readonly outcome: Settled }[] = []
  #units = 0
  #number = 0
  #state: LinkState = 'starting'
  #closed: HeadraceError | null = null
  #lostWhy = ''
  /** What was given up may still be on its way, until the next connection has taken the place of the last. */
  #hasGivenUp = false
  #losing: NodeJS.Timeout | undefined
  #flushing = false
  #toldFigures = '[]'
  /** The first question for a sign of life that has no answer, and when it was asked. The owner reads in order. */
  #question: { readonly number: number; readonly at: number } | null = null
  #described: Deferred<AppDescription> = deferred()
  #description: AppDescription | null = null

  constructor(options: LinkClientOptions) {
    this.#options = options
    // Whoever asks hears it; nobody has to.
    this.#described.promise.catch(() => undefined)
    this.#line = new Line({
      connect: options.connect,
      hear: (frame, socket) => this.#hear(frame, socket),
      askForLife: () => this.#askForLife(),
      ended: () => {
        if (this.#state === 'owned') this.#away()
      },
    })
    if (options.expected === true) this.#away()
    this.#line.open()
  }

  describe(): Promise<AppDescription> {
    return this.#described.promise
  }

  get identity(): IdentityRule | null {
    if (this.#description === null) throw this.#refusal() ?? new HeadraceError('not-ready')
    return this.#description.identity
  }

  /** The limits of the app; null until an owner has told. */
  get limits(): Limits | null {
    return this.#description?.limits ?? null
  }

  identify(headers: Readonly<Record<string, string>>, signal?: AbortSignal): Promise<Sender> {
    return this.#request('identify', [headers], signal)
  }

  readonly take = traced((message, caller) => this.#take(message, caller))

  #take(message: CommandMessage, caller: Caller): Taken {
    const waiting = new SentCommand(this, this.#nextNumber(), message, caller)
    const refusal = this.#refusal() ?? tooLarge(message.input)
    if (refusal === null) this.#add(waiting.number, waiting)
    else caller.refused(refusal)
    return waiting
  }

  outcome(address: CommandAddress): Promise<OutcomeState> {
    return this.#request('outcome', [address])
  }

  awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    return this.#request('awaitOutcome', [address], signal)
  }

  ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    return this.#request('ask', [message], signal)
  }

  /** Refuses everybody who still waits, and whoever comes. The next owner, if that is the reason, is sent what this one may have applied. */
  close(reason: HeadraceError = new HeadraceError('stopping')): void {
    if (this.#state === 'closed') return
    this.#state = 'closed'
    this.#closed = reason
    clearTimeout(this.#losing)
    this.#line.close()
    this.#described.reject(reason)
    this.#tellSettled()
    this.#failAll(reason.code === 'owner-changed' ? reason : new HeadraceError('outcome-unknown'), reason)
  }

  /** No owner will come soon: callers hear it now. One that comes all the same is welcome. */
  lose(reason: HeadraceError, what = 'The process that handles this request is down and is being restarted.'): void {
    if (this.#state !== 'away') return
    clearTimeout(this.#losing)
    this.#state = 'lost'
    this.#lostWhy = `${what} ${reason.message}`
    this.#hasGivenUp = [...this.#waiting].some(({ mayBeDone }) => mayBeDone)
    this.#failAll(new HeadraceError('outcome-unknown'), this.#refusal() ?? reason)
  }

  /** Looks for another owner. What this one has not answered is sent there. */
  leave(): void {
    this.#line.leave()
  }

  /** Gives commands back to their callers by 'owner-changed', instead of sending them to the next owner. */
  giveBack(which: (command: string) => boolean): void {
    for (const waiting of [...this.#waiting])
      if (waiting instanceof SentCommand && which(waiting.command)) this.#remove(waiting.number)?.failed(new HeadraceError('owner-changed'))
  }

  get state(): LinkState {
    return this.#state
  }

  /** Whether something waits here for longer than a moment that the owner may not have read. */
  get isUnread(): boolean {
    if (this.#waiting.size === 0) return this.#hasGivenUp
    return this.isUnanswered
  }

  /** Whether there is no owner, or it has not given a sign of life that was asked for more than a moment ago. */
  get isUnanswered(): boolean {
    return this.#state !== 'owned' || (this.#question !== null && performance.now() - this.#question.at > unreadMsMax)
  }

  /** For a command whose caller waits no more for its outcome. */
  keep(number: number): void {
    if (this.#waiting.get(number) === undefined || this.#state !== 'owned') return
    this.#frames.begin(toOwner.keep)
    this.#frames.number(number)
    this.#schedule()
  }

  #refusal(): HeadraceError | null {
    const { waitingMax, waitingUnitsMax } = this.#options
    if (this.#state === 'starting') return new HeadraceError('not-ready', 'The app is starting.')
    if (this.#state === 'lost') return new HeadraceError('not-ready', this.#lostWhy)
    if (this.#closed !== null) return this.#closed
    if (this.#waiting.size < waitingMax && this.#units < waitingUnitsMax) return null
    return new HeadraceError(
      'overloaded',
      `${this.#waiting.size} requests (${this.#units} characters) are waiting for a reply in this process. The limits are ${waitingMax} requests and ${waitingUnitsMax} characters.`,
    )
  }

  /** Nothing waits as long as it takes to use up 2^32 numbers. */
  #nextNumber(): number {
    this.#number = (this.#number + 1) >>> 0 || nobody + 1
    return this.#number
  }

  #add(number: number, waiting: Sent): void {
    this.#waiting.add(number, waiting)
    this.#units += waiting.units
    if (this.#state !== 'owned') return
    waiting.write(this.#frames)
    this.#schedule()
  }

  #remove(number: number): Sent | undefined {
    const waiting = this.#waiting.take(number)
    if (waiting !== undefined) this.#units -= waiting.units
    else if (number === this.#question?.number) this.#question = null
    return waiting
  }

  async #request<Answer>(method: OperationName | RequestName, given: readonly unknown[], signal?: AbortSignal): Promise<Answer> {
    const text = JSON.stringify(given)
    const refusal = this.#refusal() ?? tooLarge(text)
    if (refusal !== null) throw refusal
    const answer = deferred<string>()
    const number = this.#nextNumber()
    const cancel = (): void => {
      if (this.#remove(number) === undefined) return
      answer.reject(new HeadraceError('wait-aborted', undefined, { cause: signal?.reason }))
      if (this.#state !== 'owned') return
      this.#frames.begin(toOwner.cancel)
      this.#frames.number(number)
      this.#schedule()
    }
    this.#add(number, new SentRequest(number, method, text, answer))
    if (signal?.aborted === true) cancel()
    signal?.addEventListener('abort', cancel, { once: true })
    try {
      const told = await answer.promise
      if (carriageOf[method].text) return told as Answer
      return (told === '' ? undefined : JSON.parse(told)) as Answer
    } finally {
      signal?.removeEventListener('abort', cancel)
    }
  }

  /**
   * Writes once a turn of the event loop: what one turn has read from many callers goes out together.
   * Outcomes are told after that, so that the owner has its next batch while a socket is written for each.
   */
  #schedule(): void {
    if (this.#flushing) return
    this.#flushing = true
    setImmediate(() => {
      this.#flushing = false
      if (this.#state === 'owned' && !this.#frames.empty) this.#line.write(this.#frames.take())
      this.#tellSettled()
    })
  }

  #tellSettled(): void {
    for (const { caller, outcome } of this.#settled.splice(0)) {
      try {
        caller.settled(outcome)
      } catch (error) {
        tellDefect(error)
      }
    }
  }

  #askForLife(at = performance.now()): boolean {
    // The greeting is a question, too.
    if (this.#state !== 'owned') return true
    if (this.#waiting.size === 0 && this.#options.asksWhenIdle !== true) return false
    const number = this.#nextNumber()
    this.#question ??= { number, at }
    this.#frames.begin(toOwner.request)
    this.#frames.number(number)
    this.#frames.text(signOfLife)
    this.#frames.text('[]')
    this.#schedule()
    return true
  }

  #away(): void {
    const { requestTriesMax = requestTriesDefault } = this.#options
    this.#state = 'away'
    this.#options.gone?.()
    this.#frames = new FrameWriter()
    this.#losing = setTimeout(() => this.lose(new HeadraceError('not-ready')), this.#options.awayMsMax)
    for (const waiting of [...this.#waiting]) {
      if (!(waiting instanceof SentRequest)) continue
      if (!waiting.mayBeDone && waiting.sent < (requestTriesMax[waiting.method] ?? Number.POSITIVE_INFINITY)) continue
      this.#remove(waiting.number)
      waiting.failed(
        waiting.mayBeDone
          ? endedBefore()
          : new HeadraceError('query-failed', `The process that handles this request exited ${waiting.sent} times before it replied.`),
      )
    }
  }

  /** `unknown`: for commands that an owner may have applied. */
  #failAll(unknown: HeadraceError, reason: HeadraceError): void {
    const all = [...this.#waiting]
    this.#waiting.clear()
    this.#units = 0
    for (const waiting of all) {
      if (!waiting.mayBeDone) waiting.failed(reason)
      else waiting.failed(waiting instanceof SentCommand ? unknown : endedBefore())
    }
  }

  /** Reads a message whole before anybody hears of it: what breaks off in the middle is sent again by the next owner. */
  #hear(frame: Frame, socket: Socket): void {
    const kind = frame.number()
    if (kind === toEdge.settled) {
      const number = frame.number()
      const status = statuses[frame.number()]
      const body = frame.text()
      if (status === undefined) throw broken('an outcome without a status')
      const waiting = this.#remove(number)
      if (waiting instanceof SentCommand) {
        this.#settled.push({ caller: waiting.caller, outcome: { status, body } })
        this.#schedule()
      }
    } else if (kind === toEdge.answered) {
      const number = frame.number()
      const text = frame.text()
      const waiting = this.#remove(number)
      if (waiting instanceof SentRequest) waiting.answer.resolve(text)
    } else if (kind === toEdge.refused) {
      const number = frame.number()
      const error = errorOf(frame.text())
      this.#remove(number)?.failed(error)
    } else if (kind === toEdge.kept) {
      const waiting = this.#remove(frame.number())
      if (waiting instanceof SentCommand) waiting.caller.kept()
    } else if (kind === toEdge.welcome) this.#welcome(JSON.parse(frame.text()) as AppDescription)
    else if (kind === toEdge.tellFigures) detach(this.#tellFigures(socket))
    else throw broken(`a message of kind ${kind}`)
  }

  #welcome(description: AppDescription): void {
    this.#description = description
    this.#described.resolve(description)
    // An owner that was started anew may have read another version of the app.
    this.#described = deferred()
    this.#described.resolve(description)
    this.#state = 'owned'
    this.#hasGivenUp = false
    this.#line.greeted()
    clearTimeout(this.#losing)
    for (const waiting of this.#waiting) waiting.write(this.#frames)
    this.#question = null
    this.#askForLife(Number.NEGATIVE_INFINITY)
    this.#schedule()
  }

  async #tellFigures(socket: Socket): Promise<void> {
    try {
      this.#toldFigures = await this.figures()
    } catch {
      // The owner asks no more until it has an answer, so it gets the last one again.
    }
    const frames = new FrameWriter()
    frames.begin(toOwner.figures)
    frames.text(this.#toldFigures)
    if (socket.writable) socket.write(frames.take())
  }
}

/** The owner would take its frame for garbage, each time that it is sent. */
function tooLarge(text: string): HeadraceError | null {
  return fitsFrame(text) ? null : new HeadraceError('body-too-large', `The input has more than ${textBytesMax} bytes.`)
}
