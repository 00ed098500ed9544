/**
 * What the stream of one watcher and a shared stream have in common: the head, the heartbeats, and the end.
 * A result is an event whose id is the digest of the result.
 */
import type { FastifyReply } from 'fastify'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Result } from '../../watch/contract.ts'
import type { Subscriptions } from '../../watch/subscriptions.ts'
import type { Problem } from '../routes/problem-document.ts'
import { type EventOutput, type Frame, frameOf, openOutput } from './event-output.ts'

/** The clients of a node that stops reconnect at a random time within these bounds. */
const retryMsMin = 500
const retryMsMax = 5_000
/** A stream is closed if its reader has not finished reading one event for this long. */
const blockedMsMax = 120_000
/** The time that a reader has for the last event. */
const endMsMax = 1_000

export const randomRetryMs = (): number => Math.round(retryMsMin + Math.random() * (retryMsMax - retryMsMin))

const heartbeat = frameOf(':\n\n')
const frames = new WeakMap<Result, Frame>()

export function resultFrame(result: Result): Frame {
  return frames.getOrInsertComputed(result, () => frameOf(`id: ${result.digest}\ndata: ${result.body}\n\n`))
}

/** The socket or the response object that carries a stream. */
export interface Connection {
  on(event: 'close', listener: () => void): unknown
  off(event: 'close', listener: () => void): unknown
  destroy(): unknown
}

export interface ResponseHost {
  readonly subscriptions: Subscriptions
  readonly heartbeatMs: number
  setHeaders(reply: FastifyReply): FastifyReply
  problemOf(error: HeadraceError): Problem
}

export abstract class EventResponse<Host extends ResponseHost> {
  readonly host: Host
  readonly #connection: Connection
  #output: EventOutput | null = null
  /** For how long the reader has kept heartbeats from being sent. */
  #blockedMs = 0
  #heartbeatTimer: NodeJS.Timeout | undefined

  constructor(host: Host, connection: Connection) {
    this.host = host
    this.#connection = connection
    connection.on('close', this.release)
  }

  /** Cancels the subscriptions. May be called more than once. */
  protected abstract onRelease(): void

  get isWritable(): boolean {
    return this.#output?.isWritable ?? true
  }

  protected sendHead(reply: FastifyReply, onWritable: () => void): void {
    this.#output = openOutput(this.host.setHeaders(reply), onWritable)
    this.#heartbeatTimer = setTimeout(this.#sendHeartbeat.bind(this), this.host.heartbeatMs).unref()
    this.write(frameOf(`retry: ${randomRetryMs()}\n\n`))
  }

  protected write(frame: Frame, prefix?: Frame): void {
    this.#blockedMs = 0
    this.#output?.write(frame, prefix)
  }

  /** Sends a comment, so that proxies and the client know that the stream is alive. */
  #sendHeartbeat(): void {
    this.#heartbeatTimer?.refresh()
    this.#blockedMs += this.host.heartbeatMs
    if (this.isWritable) this.write(heartbeat)
    else if (this.#blockedMs > blockedMsMax) this.destroy()
  }

  protected finish(last: Frame): void {
    this.release()
    this.#output?.end(last)
    const timer = setTimeout(() => this.destroy(), endMsMax).unref()
    this.#connection.on('close', () => clearTimeout(timer))
  }

  destroy(): void {
    this.release()
    this.#connection.destroy()
  }

  protected readonly release = (): void => {
    clearTimeout(this.#heartbeatTimer)
    this.#connection.off('close', this.release)
    this.onRelease()
  }
}
