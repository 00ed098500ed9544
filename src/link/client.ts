/**
 * The link of an edge to an owner in another process.
 *
 *   starting ──connected──> owned ──connection lost──> away ──connected──> owned
 *                                                       └──unavailableMsMax──> lost ──connected──> owned
 *
 * What was sent is kept until its answer. When the owner has gone, all of it is
 * sent again to the next one, in its old order and under its old numbers, from
 * which the next owner tells those that were in the batch of the last one.
 * Callers only wait a little longer. When no owner comes within `unavailableMsMax`,
 * they hear 'outcome-unknown', and new ones 'not-ready', until one comes.
 */
import type { Socket } from 'node:net'
import type { Limits } from '../app/options.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach, reportDefect } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { SequenceMap } from '../std/collections/sequence-map.ts'
import {
  type AppDescription,
  type Caller,
  type CommandAddress,
  type CommandMessage,
  routingRules,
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
import { protocolError, fitsFrame, type Frame, FrameWriter, textBytesMax } from './frames.ts'
import { ReconnectingSocket } from './reconnecting-socket.ts'
import { createOperations } from './forward.ts'
import { deserializeError, noCallNumber, pingMethod, statuses, toEdge, toOwner } from './protocol.ts'
import { ownerExitedError, type OutboundCall, OutboundCommand, OutboundRequest } from './outbound-calls.ts'
import { withTracing } from './tracing.ts'

export interface LinkClientOptions {
  /** Connects to the owner; each owner is found there after the last. Null while nobody knows where. */
  readonly connect: () => Socket | null
  /** Longest time without an owner for which callers wait, in milliseconds. */
  readonly unavailableMsMax: number
  /** Commands and requests that wait for an answer; past it 'overloaded'. */
  readonly waitingMax: number
  /** UTF-16 units of their texts; past it 'overloaded'. */
  readonly waitingUnitsMax: number
  /** An owner is on its way: callers wait for the first one, too. */
  readonly expectsOwner?: boolean
  /** By the name of a request that runs code of the app: the processes that may end while they have it, since it may be what ends them. */
  readonly requestAttemptsMax?: Readonly<Record<string, number>>
  /** Asks for signs of life also while nothing waits. */
  readonly pingsWhenIdle?: boolean
  /** The owner has gone. */
  readonly onDisconnect?: () => void
}

/** What was sent may not have been read when a sign of life takes longer, in milliseconds. */
const unreadMsMax = 200
/**
 * An owner checks the input of a query itself. Who is calling, it asks the authenticator: that cannot end it.
 * A query has to outlast a command that ends its owners: five of them, with the default of `retries`.
 */
const requestAttemptsDefault: Readonly<Record<string, number>> = { ask: 8 }

type LinkState = 'starting' | 'owned' | 'away' | 'lost' | 'closed'

export class LinkClient implements Link {
  readonly operations: Operations = createOperations(operationNames, (name, args) => this.#request(name, args))
  /** What this process adds to the metrics of the node, as a JSON list. */
  metrics: () => Promise<string> = async () => '[]'
  readonly #options: LinkClientOptions
  readonly #socket: ReconnectingSocket
  /** By number, in the order in which they were given. */
  readonly #inFlight = new SequenceMap<OutboundCall>()
  #frames = new FrameWriter()
  /** Outcomes that came in this turn of the event loop, and are told at its end. */
  readonly #pendingOutcomes: { readonly caller: Caller; readonly outcome: Settled }[] = []
  #units = 0
  #lastNumber = 0
  #state: LinkState = 'starting'
  #closeReason: HeadraceError | null = null
  #lostMessage = ''
  /** What was given up may still be on its way, until the next connection has taken the place of the last. */
  #hasAbandonedCalls = false
  #lostTimer: NodeJS.Timeout | undefined
  #flushing = false
  #lastMetrics = '[]'
  /** The first question for a sign of life that has no answer, and when it was asked. The owner reads in order. */
  #pendingPing: { readonly number: number; readonly at: number } | null = null
  #described: Deferred<AppDescription> = deferred()
  #description: AppDescription | null = null

  constructor(options: LinkClientOptions) {
    this.#options = options
    // Whoever asks hears it; nobody has to.
    this.#described.promise.catch(() => undefined)
    this.#socket = new ReconnectingSocket({
      connect: options.connect,
      onMessage: (frame, socket) => this.#onMessage(frame, socket),
      sendPing: () => this.#sendPing(),
      onClose: () => {
        if (this.#state === 'owned') this.#markUnavailable()
      },
    })
    if (options.expectsOwner === true) this.#markUnavailable()
    this.#socket.open()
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

  readonly take = withTracing((message, caller) => this.#take(message, caller))

  #take(message: CommandMessage, caller: Caller): Taken {
    const call = new OutboundCommand(this, this.#nextNumber(), message, caller)
    const refusal = this.#refusal() ?? sizeErrorOf(message.input)
    if (refusal === null) this.#add(call.number, call)
    else caller.refused(refusal)
    return call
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
    this.#closeReason = reason
    clearTimeout(this.#lostTimer)
    this.#socket.close()
    this.#described.reject(reason)
    this.#deliverOutcomes()
    this.#failAll(reason.code === 'owner-changed' ? reason : new HeadraceError('outcome-unknown'), reason)
  }

  /** No owner will come soon: callers hear it now. One that comes all the same is welcome. */
  markLost(reason: HeadraceError, summary = 'The process that handles this request is down and is being restarted.'): void {
    if (this.#state !== 'away') return
    clearTimeout(this.#lostTimer)
    this.#state = 'lost'
    this.#lostMessage = `${summary} ${reason.message}`
    this.#hasAbandonedCalls = [...this.#inFlight].some(({ mayHaveRun }) => mayHaveRun)
    this.#failAll(new HeadraceError('outcome-unknown'), this.#refusal() ?? reason)
  }

  /** Looks for another owner. What this one has not answered is sent there. */
  reconnect(): void {
    this.#socket.reconnect()
  }

  /** Gives commands back to their callers by 'owner-changed', instead of sending them to the next owner. */
  returnCommands(shouldReturn: (command: string) => boolean): void {
    for (const call of [...this.#inFlight])
      if (call instanceof OutboundCommand && shouldReturn(call.command)) this.#remove(call.number)?.fail(new HeadraceError('owner-changed'))
  }

  get state(): LinkState {
    return this.#state
  }

  /** Whether something waits here for longer than a moment that the owner may not have read. */
  get hasUnreadCalls(): boolean {
    if (this.#inFlight.size === 0) return this.#hasAbandonedCalls
    return this.isUnresponsive
  }

  /** Whether there is no owner, or it has not given a sign of life that was asked for more than a moment ago. */
  get isUnresponsive(): boolean {
    return this.#state !== 'owned' || (this.#pendingPing !== null && performance.now() - this.#pendingPing.at > unreadMsMax)
  }

  /** For a command whose caller waits no more for its outcome. */
  requestPersist(number: number): void {
    if (this.#inFlight.get(number) === undefined || this.#state !== 'owned') return
    this.#frames.begin(toOwner.persist)
    this.#frames.number(number)
    this.#scheduleFlush()
  }

  #refusal(): HeadraceError | null {
    const { waitingMax, waitingUnitsMax } = this.#options
    if (this.#state === 'starting') return new HeadraceError('not-ready', 'The app is starting.')
    if (this.#state === 'lost') return new HeadraceError('not-ready', this.#lostMessage)
    if (this.#closeReason !== null) return this.#closeReason
    if (this.#inFlight.size < waitingMax && this.#units < waitingUnitsMax) return null
    return new HeadraceError(
      'overloaded',
      `${this.#inFlight.size} requests (${this.#units} characters) are waiting for a reply in this process. The limits are ${waitingMax} requests and ${waitingUnitsMax} characters.`,
    )
  }

  /** Nothing waits as long as it takes to use up 2^32 numbers. */
  #nextNumber(): number {
    this.#lastNumber = (this.#lastNumber + 1) >>> 0 || noCallNumber + 1
    return this.#lastNumber
  }

  #add(number: number, call: OutboundCall): void {
    this.#inFlight.set(number, call)
    this.#units += call.units
    if (this.#state !== 'owned') return
    call.write(this.#frames)
    this.#scheduleFlush()
  }

  #remove(number: number): OutboundCall | undefined {
    const call = this.#inFlight.remove(number)
    if (call !== undefined) this.#units -= call.units
    else if (number === this.#pendingPing?.number) this.#pendingPing = null
    return call
  }

  async #request<Result>(method: OperationName | RequestName, args: readonly unknown[], signal?: AbortSignal): Promise<Result> {
    const text = JSON.stringify(args)
    const refusal = this.#refusal() ?? sizeErrorOf(text)
    if (refusal !== null) throw refusal
    const reply = deferred<string>()
    const number = this.#nextNumber()
    const cancel = (): void => {
      if (this.#remove(number) === undefined) return
      reply.reject(new HeadraceError('wait-aborted', undefined, { cause: signal?.reason }))
      if (this.#state !== 'owned') return
      this.#frames.begin(toOwner.cancel)
      this.#frames.number(number)
      this.#scheduleFlush()
    }
    this.#add(number, new OutboundRequest(number, method, text, reply))
    if (signal?.aborted === true) cancel()
    signal?.addEventListener('abort', cancel, { once: true })
    try {
      const replyText = await reply.promise
      if (routingRules[method].text) return replyText as Result
      return (replyText === '' ? undefined : JSON.parse(replyText)) as Result
    } finally {
      signal?.removeEventListener('abort', cancel)
    }
  }

  /**
   * Writes once a turn of the event loop: what one turn has read from many callers goes out together.
   * Outcomes are told after that, so that the owner has its next batch while a socket is written for each.
   */
  #scheduleFlush(): void {
    if (this.#flushing) return
    this.#flushing = true
    setImmediate(() => {
      this.#flushing = false
      if (this.#state === 'owned' && !this.#frames.empty) this.#socket.write(this.#frames.take())
      this.#deliverOutcomes()
    })
  }

  #deliverOutcomes(): void {
    for (const { caller, outcome } of this.#pendingOutcomes.splice(0)) {
      try {
        caller.settled(outcome)
      } catch (error) {
        reportDefect(error)
      }
    }
  }

  #sendPing(at = performance.now()): boolean {
    // The greeting is a question, too.
    if (this.#state !== 'owned') return true
    if (this.#inFlight.size === 0 && this.#options.pingsWhenIdle !== true) return false
    const number = this.#nextNumber()
    this.#pendingPing ??= { number, at }
    this.#frames.begin(toOwner.request)
    this.#frames.number(number)
    this.#frames.text(pingMethod)
    this.#frames.text('[]')
    this.#scheduleFlush()
    return true
  }

  #markUnavailable(): void {
    const { requestAttemptsMax = requestAttemptsDefault } = this.#options
    this.#state = 'away'
    this.#options.onDisconnect?.()
    this.#frames = new FrameWriter()
    this.#lostTimer = setTimeout(() => this.markLost(new HeadraceError('not-ready')), this.#options.unavailableMsMax)
    for (const call of [...this.#inFlight]) {
      if (!(call instanceof OutboundRequest)) continue
      if (!call.mayHaveRun && call.attempts < (requestAttemptsMax[call.method] ?? Number.POSITIVE_INFINITY)) continue
      this.#remove(call.number)
      call.fail(
        call.mayHaveRun
          ? ownerExitedError()
          : new HeadraceError('query-failed', `The process that handles this request exited ${call.attempts} times before it replied.`),
      )
    }
  }

  /** `uncertainError`: for commands that an owner may have applied. */
  #failAll(uncertainError: HeadraceError, reason: HeadraceError): void {
    const all = [...this.#inFlight]
    this.#inFlight.clear()
    this.#units = 0
    for (const call of all) {
      if (!call.mayHaveRun) call.fail(reason)
      else call.fail(call instanceof OutboundCommand ? uncertainError : ownerExitedError())
    }
  }

  /** Reads a message whole before anybody hears of it: what breaks off in the middle is sent again by the next owner. */
  #onMessage(frame: Frame, socket: Socket): void {
    const kind = frame.number()
    if (kind === toEdge.settled) {
      const number = frame.number()
      const status = statuses[frame.number()]
      const body = frame.text()
      if (status === undefined) throw protocolError('an outcome without a status')
      const call = this.#remove(number)
      if (call instanceof OutboundCommand) {
        this.#pendingOutcomes.push({ caller: call.caller, outcome: { status, body } })
        this.#scheduleFlush()
      }
    } else if (kind === toEdge.result) {
      const number = frame.number()
      const text = frame.text()
      const call = this.#remove(number)
      if (call instanceof OutboundRequest) call.reply.resolve(text)
    } else if (kind === toEdge.refused) {
      const number = frame.number()
      const error = deserializeError(frame.text())
      this.#remove(number)?.fail(error)
    } else if (kind === toEdge.persisted) {
      const call = this.#remove(frame.number())
      if (call instanceof OutboundCommand) call.caller.kept()
    } else if (kind === toEdge.welcome) this.#onWelcome(JSON.parse(frame.text()) as AppDescription)
    else if (kind === toEdge.requestMetrics) detach(this.#sendMetrics(socket))
    else throw protocolError(`a message of kind ${kind}`)
  }

  #onWelcome(description: AppDescription): void {
    this.#description = description
    this.#described.resolve(description)
    // An owner that was started anew may have read another version of the app.
    this.#described = deferred()
    this.#described.resolve(description)
    this.#state = 'owned'
    this.#hasAbandonedCalls = false
    this.#socket.markHandshakeDone()
    clearTimeout(this.#lostTimer)
    for (const call of this.#inFlight) call.write(this.#frames)
    this.#pendingPing = null
    this.#sendPing(Number.NEGATIVE_INFINITY)
    this.#scheduleFlush()
  }

  async #sendMetrics(socket: Socket): Promise<void> {
    try {
      this.#lastMetrics = await this.metrics()
    } catch {
      // The owner asks no more until it has an answer, so it gets the last one again.
    }
    const frames = new FrameWriter()
    frames.begin(toOwner.metrics)
    frames.text(this.#lastMetrics)
    if (socket.writable) socket.write(frames.take())
  }
}

/** The owner would take its frame for garbage, each time that it is sent. */
function sizeErrorOf(text: string): HeadraceError | null {
  return fitsFrame(text) ? null : new HeadraceError('body-too-large', `The input has more than ${textBytesMax} bytes.`)
}
