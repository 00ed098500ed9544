/**
 * One watcher's response, as server-sent events. A result is an unnamed event.
 *
 *   waiting ──first result──> open ──error──> event `problem` ──> closed
 *      └──error──> refused (see `watch-streams.ts`)
 *
 * The head of the response waits for the first result, so that a permanent refusal can have its HTTP status.
 */
import type { FastifyReply } from 'fastify'
import type { QueryMessage } from '../../link/contract.ts'
import type { Sender } from '../../app/identify-caller.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { singleValue } from '../../std/net/repeated-header.ts'
import type { Result, Watcher } from '../../watch/contract.ts'
import type { Subscription } from '../../watch/subscriptions.ts'
import type { Stream } from '../admission/stream-slots.ts'
import { problemEvent } from '../routes/event-stream-format.ts'
import { frameOf } from './event-output.ts'
import { type Connection, EventResponse, randomRetryMs, type ResponseHost, resultFrame } from './event-response.ts'

export interface StreamHost extends ResponseHost {
  /** Responds to a request that gets no result. */
  refuse(reply: FastifyReply, error: HeadraceError): void
  onClose(stream: WatchStream): void
}

export class WatchStream extends EventResponse<StreamHost> implements Watcher, Stream {
  readonly identify: () => Sender | Promise<Sender>
  readonly #subscription: Subscription
  /** Null once the head has been sent. The request can then be freed. */
  #reply: FastifyReply | null

  constructor(host: StreamHost, message: QueryMessage, reply: FastifyReply, connection: Connection, identify: WatchStream['identify']) {
    super(host, connection)
    this.identify = identify
    this.#reply = reply
    this.#subscription = host.subscriptions.add(message, this)
  }

  send(result: Result): void {
    if (this.#reply === null || this.#open(this.#reply) !== result.digest) this.write(resultFrame(result))
  }

  /** Sends the head, and returns the digest of the result that the client already has. */
  #open(reply: FastifyReply): string {
    this.#reply = null
    this.sendHead(reply, this.#subscription.deliver.bind(this.#subscription))
    return singleValue(reply.request.raw.headers['last-event-id'] ?? '')
  }

  end(error: HeadraceError): void {
    if (this.#reply === null) return this.finish(frameOf(problemEvent(this.host.problemOf(error), randomRetryMs())))
    this.release()
    this.host.refuse(this.#reply, error)
  }

  drain(reason: HeadraceError): void {
    this.#subscription.end(reason)
  }

  protected onRelease(): void {
    // The constructor throws before it has a subscription if the node is stopping.
    this.#subscription?.cancel()
    this.host.onClose(this)
  }
}
