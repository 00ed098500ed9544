/** The owner's side of the connection to a single edge. */
import type { Socket } from 'node:net'
import { HeadraceError } from '../std/errors/errors.ts'
import { SequenceMap } from '../std/collections/sequence-map.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { type ValidationTracker, trackValidation, type PreviousOwnerMessages } from './input-validation-tracker.ts'
import { routingRules, isOperation, isRequest, leave, type Link, type Settled } from './contract.ts'
import { protocolError, type Frame, FrameReader, FrameWriter } from './frames.ts'
import { type InboundCall, RemoteCaller, RemoteRequest, type ReplyChannel } from './inbound-calls.ts'
import { ReplyWriter } from './reply-writer.ts'
import { callOperation, callRequest } from './forward.ts'
import { linkVersion, noCallNumber, pingMethod, statuses, toEdge, toOwner } from './protocol.ts'

const metricsWaitMsMax = 500
/** While an edge is sending data, the owner sends it some reply at least this often. */
const replyGapMsMax = 400

export interface ConnectionDependencies {
  readonly link: Link
  /** The app's description (`AppDescription`), as JSON. */
  readonly description: string
  readonly watch?: ValidationTracker
  readonly past?: PreviousOwnerMessages
  /** True if the clients are other nodes instead of this node's edges. */
  readonly toNodes?: boolean
}

export class Connection implements ReplyChannel {
  readonly #socket: Socket
  readonly #writer: ReplyWriter
  readonly #dependencies: ConnectionDependencies
  readonly #reader = new FrameReader()
  readonly #frames = new FrameWriter()
  /** The calls without a reply. The edge may still cancel such a call, or ask to persist it. */
  readonly #openCalls = new SequenceMap<RemoteCaller | AbortController>()
  readonly #nodeMetrics: () => Promise<string>
  readonly #onHandshake: () => void
  #client: number | null = null
  #flushing = false
  #lastWriteAt = performance.now()
  #lastMetrics = '[]'
  #pendingMetrics: PromiseWithResolvers<string> | null = null
  #paused = false

  constructor(socket: Socket, dependencies: ConnectionDependencies, nodeMetrics: () => Promise<string>, onHandshake: () => void) {
    this.#socket = socket
    this.#writer = new ReplyWriter(socket)
    this.#dependencies = dependencies
    this.#nodeMetrics = nodeMetrics
    this.#onHandshake = onHandshake
    socket.on('error', () => {})
    socket.on('data', (chunk: Buffer) => {
      try {
        for (const frame of this.#reader.read(chunk)) this.#onFrame(frame)
      } catch {
        socket.destroy()
      }
      // An empty reply serves as a heartbeat. On a slow network, one large input may take longer than the keepalive timeout.
      if (this.#frames.empty && performance.now() - this.#lastWriteAt >= replyGapMsMax) this.sendReply(noCallNumber, toEdge.result, '')
    })
    socket.on('close', () => {
      const open = [...this.#openCalls]
      this.#openCalls.clear()
      for (const each of open) {
        if (each instanceof AbortController) each.abort()
        // Persist the command, so that its disconnected caller stops waiting. It must not leave the waiting room, because the
        // edge may resend it, and later commands of its key could overtake it meanwhile.
        else each.handle?.keep()
      }
    })
  }

  #onFrame(frame: Frame): void {
    const calls: InboundCall[] = []
    while (!frame.ended) {
      const kind = frame.number()
      if (this.#client === null) this.#handleHello(kind, frame)
      else if (kind === toOwner.command) calls.push(new RemoteCaller(this, this.#dependencies.link, frame))
      else if (kind === toOwner.request) {
        const remoteRequest = new RemoteRequest(this, frame)
        if (remoteRequest.method === pingMethod) this.sendReply(remoteRequest.number, toEdge.result, '')
        else calls.push(remoteRequest)
      } else {
        // Start the earlier calls first, because the control message may refer to one of them.
        this.#start(calls.splice(0))
        this.#onControlMessage(kind, frame)
      }
    }
    this.#start(calls)
  }

  #handleHello(kind: number, frame: Frame): void {
    if (kind !== toOwner.hello || frame.number() !== linkVersion)
      throw protocolError('a greeting that is missing or from a different version')
    this.#client = frame.number()
    this.#onHandshake()
    this.#frames.begin(toEdge.welcome)
    this.#frames.text(this.#dependencies.description)
    this.#scheduleFlush()
  }

  #onControlMessage(kind: number, frame: Frame): void {
    if (kind === toOwner.metrics) {
      this.#lastMetrics = frame.text()
      this.#pendingMetrics?.resolve(this.#lastMetrics)
      this.#pendingMetrics = null
      return
    }
    if (kind !== toOwner.persist && kind !== toOwner.cancel) throw protocolError(`a message of kind ${kind}`)
    const open = this.#openCalls.get(frame.number())
    if (open instanceof AbortController) open.abort()
    else if (kind === toOwner.persist) open?.handle?.keep()
    else if (open?.handle) leave(open.handle)
  }

  #start(calls: readonly InboundCall[]): void {
    if (calls.length === 0 || this.#paused) return
    const { watch, past } = this.#dependencies
    const client = this.#client as number
    const together: InboundCall[] = []
    for (const each of calls) {
      const verdict = past?.verdict(client, each.number) ?? (watch?.tracksAsync === true && each.mayBeResent ? 'doubted' : null)
      if (verdict === null && each.isFromCaller) together.push(each)
      else if (verdict === 'guilty')
        each.refused(new HeadraceError('handler-failed', "The app's process died while it validated this input."))
      else {
        // This call may have crashed the previous owner, or it comes from an operator. Start it alone, after all
        // earlier calls, so that the next owner can identify it after a crash. An operator's call is not tracked.
        this.#startAll(together.splice(0), watch, false)
        this.#startAll([each], each.isFromCaller ? watch : undefined, verdict === 'suspect')
      }
    }
    this.#startAll(together, watch, false)
  }

  #startAll(calls: readonly InboundCall[], watch: ValidationTracker | undefined, suspect: boolean): void {
    if (calls.length === 0) return
    const numbers = calls.map(({ number }) => number)
    trackValidation(watch, this.#client as number, numbers, () => {
      for (const each of calls) {
        watch?.nextInput?.(each.command)
        each.start(suspect)
      }
    })
  }

  get client(): number {
    return this.#client ?? 0
  }

  get isToNode(): boolean {
    return this.#dependencies.toNodes === true
  }

  trackCall(number: number, open: RemoteCaller | AbortController): void {
    this.#openCalls.set(number, open)
  }

  sendOutcome(number: number, { status, body }: Settled): void {
    this.#openCalls.remove(number)
    this.#frames.begin(toEdge.settled)
    this.#frames.number(number)
    this.#frames.number(statuses.indexOf(status))
    this.#frames.text(body)
    this.#scheduleFlush()
  }

  sendPersisted(number: number): void {
    this.#openCalls.remove(number)
    this.#frames.begin(toEdge.persisted)
    this.#frames.number(number)
    this.#scheduleFlush()
  }

  sendReply(number: number, kind: typeof toEdge.result | typeof toEdge.refused, text: string): void {
    this.#openCalls.remove(number)
    if (this.#paused && kind === toEdge.refused) return
    this.#frames.begin(kind)
    this.#frames.number(number)
    this.#frames.text(text)
    this.#scheduleFlush()
  }

  async call(method: string, args: readonly unknown[], signal: AbortSignal): Promise<unknown> {
    const { link } = this.#dependencies
    if (isRequest(method)) return callRequest(link, method, args[0], routingRules[method].abortable ? signal : undefined)
    if (!isOperation(method)) throw protocolError(`a request for ${JSON.stringify(method.slice(0, 64))}`)
    return method === 'metrics' ? this.#nodeMetrics() : callOperation(link, method, args)
  }

  /**
   * If the edge does not reply in time, returns the metrics that it last reported. Omitting them would make counters
   * decrease, which looks like a restart.
   */
  requestMetrics(): Promise<string> {
    if (this.#pendingMetrics === null) {
      this.#pendingMetrics = Promise.withResolvers()
      this.#frames.begin(toEdge.requestMetrics)
      this.#scheduleFlush()
    }
    return withTimeout(this.#pendingMetrics.promise, metricsWaitMsMax, () => this.#lastMetrics)
  }

  #scheduleFlush(): void {
    if (this.#flushing) return
    this.#flushing = true
    setImmediate(() => this.flush())
  }

  flush(): void {
    this.#flushing = false
    if (this.#frames.empty) return
    this.#lastWriteAt = performance.now()
    this.#writer.write(this.#frames.take())
  }

  /** Starts no more calls from this edge, and sends no refusals. The edge resends its unanswered calls to the next owner. */
  pause(): void {
    this.#paused = true
  }

  end(): void {
    this.flush()
    this.#writer.end()
  }

  /** Destroys the connection without sending further replies. The edge resends its calls to the next owner. */
  drop(): void {
    this.#socket.destroy()
  }
}
