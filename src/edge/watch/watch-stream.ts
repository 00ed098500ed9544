/**
 * One watcher's response, as server-sent events. A result is an unnamed event, whose id is the digest of the result.
 *
 *   waiting ──first result──> open ──error──> event `problem` ──> closed
 *      └──error──> refused (see `watch-streams.ts`)
 *
 * The head of the response waits for the first result, so that a permanent refusal can have its HTTP status.
 */
import type { QueryMessage, Sender } from '../../link/contract.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { singleValue } from '../../std/net/repeated-header.ts'
import type { Result, Watcher } from '../../watch/contract.ts'
import type { Subscription, Subscriptions } from '../../watch/subscriptions.ts'
import type { Stream } from '../admission/open-stream-limiter.ts'
import type { Connection, Reply } from '../routes/request-reply-types.ts'
import { type EventOutput, type Frame, frameOf, openOutput } from './event-output.ts'

/** The clients of a node that stops reconnect at a random time within these bounds, in milliseconds. */
const retryMsMin = 500
const retryMsMax = 5_000
/** A stream is closed if its reader has not finished reading one event for this long, in milliseconds. */
const blockedMsMax = 120_000
/** The time that a reader has for the last event, in milliseconds. */
const endMsMax = 1_000

export const randomRetryMs = (): number => Math.round(retryMsMin + Math.random() * (retryMsMax - retryMsMin))

const heartbeat = frameOf(':\n\n')
const frames = new WeakMap<Result, Frame>()

export interface StreamHost {
  readonly subscriptions: Subscriptions
  readonly heartbeatMs: number
  setHeaders(reply: Reply): Reply
  /** Responds to a request that gets no result. */
  refuse(reply: Reply, error: HeadraceError): void
  lastEventOf(error: HeadraceError): string
  onClose(stream: WatchStream): void
}

export class WatchStream implements Watcher, Stream {
  readonly identify: () => Sender | Promise<Sender>
  readonly #host: StreamHost
  readonly #connection: Connection
  readonly #subscription: Subscription
  /** Null once the head has been sent. The request can then be freed. */
  #reply: Reply | null
  #output: EventOutput | null = null
  /** For how long the reader has kept heartbeats from being sent, in milliseconds. */
  #blockedMs = 0
  #heartbeatTimer: NodeJS.Timeout | undefined

  constructor(host: StreamHost, message: QueryMessage, reply: Reply, connection: Connection, identify: WatchStream['identify']) {
    this.identify = identify
    this.#host = host
    this.#reply = reply
    this.#connection = connection
    this.#subscription = host.subscriptions.add(message, this)
    connection.on('close', this.#release)
  }

  get isWritable(): boolean {
    return this.#output?.isWritable ?? true
  }

  send(result: Result): void {
    if (this.#reply !== null && this.#open(this.#reply) === result.digest) return
    let frame = frames.get(result)
    if (frame === undefined) {
      frame = frameOf(`id: ${result.digest}\ndata: ${result.body}\n\n`)
      frames.set(result, frame)
    }
    this.#write(frame)
  }

  /** Sends the head, and returns the digest of the result that the client already has. */
  #open(reply: Reply): string {
    this.#reply = null
    this.#output = openOutput(this.#host.setHeaders(reply), this.#subscription.deliver.bind(this.#subscription))
    this.#heartbeatTimer = setTimeout(this.#sendHeartbeat.bind(this), this.#host.heartbeatMs).unref()
    this.#write(frameOf(`retry: ${randomRetryMs()}\n\n`))
    return singleValue(reply.request.raw.headers['last-event-id'] ?? '')
  }

  #write(frame: Frame): void {
    this.#blockedMs = 0
    this.#output?.write(frame)
  }

  /** Sends a comment, so that proxies and the client know that the stream is alive. */
  #sendHeartbeat(): void {
    this.#heartbeatTimer?.refresh()
    this.#blockedMs += this.#host.heartbeatMs
    if (this.isWritable) this.#write(heartbeat)
    else if (this.#blockedMs > blockedMsMax) this.destroy()
  }

  end(error: HeadraceError): void {
    this.#release()
    if (this.#reply !== null) return this.#host.refuse(this.#reply, error)
    this.#output?.end(frameOf(this.#host.lastEventOf(error)))
    const timer = setTimeout(() => this.destroy(), endMsMax).unref()
    this.#connection.on('close', () => clearTimeout(timer))
  }

  drain(reason: HeadraceError): void {
    this.#subscription.end(reason)
  }

  destroy(): void {
    this.#release()
    this.#connection.destroy()
  }

  readonly #release = (): void => {
    clearTimeout(this.#heartbeatTimer)
    this.#connection.off('close', this.#release)
    this.#subscription.cancel()
    this.#host.onClose(this)
  }
}
