/**
 * The client end of the link, which connects an edge to an owner in another process.
 *
 *   starting ──connected──> owned ──connection lost──> away ──connected──> owned
 *                                                       └──unavailableMsMax──> lost ──connected──> owned
 *
 * The client stores every call until the reply arrives. If the owner disconnects, the client resends these calls to the
 * next owner, in their original order and with their original call numbers. The next owner uses the numbers to
 * recognize the commands that were in the previous owner's batch. Callers notice only a short delay.
 *
 * If no owner connects within `unavailableMsMax`, waiting callers get 'outcome-unknown'. New callers get 'not-ready'
 * until an owner connects.
 */
import type { Socket } from 'node:net'
import type { Limits } from '../app/options.ts'
import { detach, reportDefect } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { SequenceMap } from '../std/collections/sequence-map.ts'
import {
  type AppDescription,
  type Caller,
  type CommandAddress,
  type CommandMessage,
  routingRules,
  type Link,
  type OperationName,
  type Operations,
  type OutcomeState,
  operationNames,
  type QueryMessage,
  type RequestName,
  type Settled,
  type WatchMessage,
} from './contract.ts'
import type { IdentityRule, Sender } from '../app/identify-caller.ts'
import { protocolError, fitsFrame, type Frame, FrameWriter, textBytesMax } from './frames.ts'
import { ReconnectingSocket } from './reconnecting-socket.ts'
import { createOperations } from './forward.ts'
import { deserializeError, noCallNumber, pingMethod, statuses, toEdge, toOwner } from './protocol.ts'
import { ownerExitedError, type OutboundCall, OutboundCommand, OutboundRequest, type WaitEnd } from './outbound-calls.ts'
import { withTracing } from './tracing.ts'
import type { WatchReply } from './watch-contract.ts'

export interface LinkClientOptions {
  /** Called again for each new owner. Returns null while the owner's address is unknown. */
  readonly connect: () => Socket | null
  readonly unavailableMsMax: number
  /** Calls beyond this number are refused with 'overloaded'. */
  readonly waitingMax: number
  /** The same limit for the total size of the waiting calls, in UTF-16 code units. */
  readonly waitingUnitsMax: number
  /** True if an owner is about to start. Callers then wait for the first owner instead of being refused. */
  readonly expectsOwner?: boolean
  /** By request name: the request fails after this many processes have exited while handling it, because it may be the cause. */
  readonly requestAttemptsMax?: Readonly<Record<string, number>>
  /**
   * If true, a command that several owners have failed to decide for `unavailableMsMax` fails with 'outcome-unknown'. This is
   * for links whose owners no supervisor in this process watches.
   */
  readonly limitsResends?: boolean
  readonly pingsWhenIdle?: boolean
  readonly onDisconnect?: () => void
}

/** If the owner takes longer than this to reply to a ping, it may not have read the calls that were sent to it. */
const unreadMsMax = 200
/**
 * A query could be the cause of an owner's crashes, because the owner validates its input. `identify` needs no limit,
 * because the owner only forwards it. A query must survive the eight crashes that one command can cause with the
 * default `retries`.
 */
const requestAttemptsDefault: Readonly<Record<string, number>> = { ask: 11, watch: 11 }
const commandAttemptsMax = 3

type LinkState = 'starting' | 'owned' | 'away' | 'lost' | 'closed'

export class LinkClient implements Link {
  readonly operations: Operations = createOperations(operationNames, (name, args) => this.#request(name, args))
  /** Returns the metrics that this process contributes to the node's metrics, as a JSON array. */
  metrics: () => Promise<string> = async () => '[]'
  readonly #options: LinkClientOptions
  readonly #socket: ReconnectingSocket
  /** The calls that await a reply, by call number, in the order of submission. */
  readonly #inFlight = new SequenceMap<OutboundCall>()
  #frames = new FrameWriter()
  /** Delivered to their callers at the end of this event loop turn. */
  readonly #pendingOutcomes: { readonly caller: Caller; readonly outcome: Settled }[] = []
  #units = 0
  #lastNumber = 0
  #state: LinkState = 'starting'
  #closeReason: HeadraceError | null = null
  #lostMessage = ''
  /** True if calls that the client has given up on may still reach the owner. A new connection resets it. */
  #hasAbandonedCalls = false
  #lostTimer: NodeJS.Timeout | undefined
  #flushing = false
  #lastMetrics = '[]'
  /** Equal refusals share one error, because a crowd can cause thousands a second, and each error captures a stack. */
  #lastRefusal: { readonly text: string; readonly error: HeadraceError } | null = null
  /** The oldest ping without a reply. The owner reads in order, so a reply proves that it has read all earlier calls. */
  #pendingPing: { readonly number: number; readonly at: number } | null = null
  #described: PromiseWithResolvers<AppDescription> = Promise.withResolvers()
  #description: AppDescription | null = null

  constructor(options: LinkClientOptions) {
    this.#options = options
    // Prevents an unhandled rejection if `describe()` is never called. Its callers still receive the error.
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

  /** Null until an owner has sent the app's description. */
  get limits(): Limits | null {
    return this.#description?.limits ?? null
  }

  identify(headers: Readonly<Record<string, string>>, signal?: AbortSignal): Promise<Sender> {
    return this.#request('identify', [headers], signal)
  }

  take = withTracing((message, caller) => this.send(message, caller))

  /** Like `take`, for a command whose trace has already been started. */
  send(message: CommandMessage, caller: Caller): OutboundCommand {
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

  watch(message: WatchMessage, signal?: AbortSignal): Promise<WatchReply> {
    return this.#request('watch', [message], signal)
  }

  /**
   * Closes the link, and refuses all waiting and future calls. If `reason` is 'owner-changed', commands that this owner
   * may have applied also fail with that error, so that they are resent to the next owner.
   */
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

  /** Fails the waiting calls at once, because no owner is expected soon. The link still recovers if an owner connects. */
  markLost(reason: HeadraceError, summary = 'The process that handles this request is down and is being restarted.'): void {
    if (this.#state !== 'away') return
    clearTimeout(this.#lostTimer)
    this.#state = 'lost'
    this.#lostMessage = `${summary} ${reason.message}`
    this.#hasAbandonedCalls = [...this.#inFlight].some(({ mayHaveRun }) => mayHaveRun)
    this.#failAll(new HeadraceError('outcome-unknown'), this.#refusal() ?? reason)
  }

  /** Drops the connection and connects to the current owner. Calls without a reply are resent on the new connection. */
  reconnect(): void {
    this.#socket.reconnect()
  }

  /** Fails the matching commands with 'owner-changed', instead of resending them to the next owner. */
  returnCommands(shouldReturn: (command: string) => boolean): void {
    for (const call of [...this.#inFlight])
      if (call instanceof OutboundCommand && shouldReturn(call.command)) this.#remove(call.number)?.fail(new HeadraceError('owner-changed'))
  }

  get state(): LinkState {
    return this.#state
  }

  /** True if calls are in flight to an unresponsive owner, or if abandoned calls may still reach the owner. */
  get hasUnreadCalls(): boolean {
    if (this.#inFlight.size === 0) return this.#hasAbandonedCalls
    return this.isUnresponsive
  }

  get isUnresponsive(): boolean {
    return this.#state !== 'owned' || (this.#pendingPing !== null && performance.now() - this.#pendingPing.at > unreadMsMax)
  }

  sendWaitEnd(kind: WaitEnd, number: number): void {
    if (this.#inFlight.get(number) === undefined || this.#state !== 'owned') return
    this.#frames.begin(kind)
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

  /** Call numbers wrap around at 2^32. This is safe, because no call waits long enough for its number to be reused. */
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
    const reply = Promise.withResolvers<string>()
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
   * Writes once per event loop turn, so that many calls are sent together. Outcomes are delivered after that write, so
   * that the owner works on its next batch while the edge writes the responses.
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
    // The handshake also awaits a reply, so it counts as a ping.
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
      if (call instanceof OutboundCommand && this.#options.limitsResends === true) this.#limitResends(call)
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

  #limitResends(command: OutboundCommand): void {
    const now = performance.now()
    command.interruptedAt ??= now
    if (command.attempts >= commandAttemptsMax && now - command.interruptedAt > this.#options.unavailableMsMax)
      this.#remove(command.number)?.fail(new HeadraceError('outcome-unknown'))
  }

  /** Commands that an owner may already have applied fail with `uncertainError`. */
  #failAll(uncertainError: HeadraceError, reason: HeadraceError): void {
    const all = [...this.#inFlight]
    this.#inFlight.clear()
    this.#units = 0
    for (const call of all) {
      if (!call.mayHaveRun) call.fail(reason)
      else call.fail(call instanceof OutboundCommand ? uncertainError : ownerExitedError())
    }
  }

  /**
   * The message is parsed completely before any caller is notified. If the message is truncated, its call stays in
   * flight, and the next owner replies to it again.
   */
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
      const text = frame.text()
      if (this.#lastRefusal?.text !== text) this.#lastRefusal = { text, error: deserializeError(text) }
      this.#remove(number)?.fail(this.#lastRefusal.error)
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
    // A restarted owner may have loaded a different version of the app.
    this.#described = Promise.withResolvers()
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
      // Reply with the previous metrics, because the owner sends no further metrics request until it gets a reply.
    }
    const frames = new FrameWriter()
    frames.begin(toOwner.metrics)
    frames.text(this.#lastMetrics)
    if (socket.writable) socket.write(frames.take())
  }
}

/** The owner would reject an oversized frame as invalid every time it was resent. */
function sizeErrorOf(text: string): HeadraceError | null {
  return fitsFrame(text) ? null : new HeadraceError('body-too-large', `The input has more than ${textBytesMax} bytes.`)
}
