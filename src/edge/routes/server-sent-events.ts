/**
 * Lets a client wait for an outcome by using server-sent events (HTML Living Standard, 9.2).
 *
 *   open ── comment every heartbeatMs ──> event `outcome` with the stored outcome as data ──> end
 *                                     └─> event `pending` after eventStreamMsMax, when the node stops,
 *                                         or to make room for another tenant's stream ──> end
 *
 * A browser automatically reconnects when a stream ends. If its Last-Event-ID is `outcome`, the browser already has the
 * outcome, and a 204 response stops it from reconnecting. Any other Last-Event-ID is ignored. A browser never
 * reconnects after a status other than 200. So a transient error is also sent as a stream, which contains one `problem`
 * event and then ends.
 */
import { finished, Readable } from 'node:stream'
import type { FastifyReply } from 'fastify'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { singleValue } from '../../std/net/repeated-header.ts'
import type { CommandAddress, OutcomeState } from '../../link/contract.ts'
import { problemEvent, streamHeaders } from './event-stream-format.ts'
import { pendingDocument } from './responses.ts'
import type { Edge } from '../edge.ts'
import { asHeadraceError, closeWhenStopping, type Problem, reportProblem } from './problem-document.ts'

const outcomeEventId = 'outcome'
/** How long a browser waits before it reconnects to an event stream that has ended. */
const retrySeconds = 1

export function lastEventWasOutcome(header: string | readonly string[] | undefined): boolean {
  return header !== undefined && singleValue(header) === outcomeEventId
}

/** Throws 'streams-full' or 'stopping'. */
export function openOutcomeStream(edge: Edge, reply: FastifyReply, address: CommandAddress, outcome: OutcomeState): Readable {
  edge.refuseWhenDraining()
  const events = edge.eventStreams.acquire(address.tenant, () => new OutcomeEventStream(edge, address, outcome))
  // The server may already have sent another response, for example after a timeout. Fastify then discards this stream without
  // reading it, so destroy the stream when the response finishes.
  finished(reply.raw, () => events.destroy())
  reply.headers(streamHeaders)
  return events
}

/** Returns a complete body that makes a browser reconnect later. It does not count against the limit of open streams. */
export function retryEventBody(reply: FastifyReply, problem: Problem): string {
  closeWhenStopping(reply.headers(streamHeaders), problem)
  return problemEvent(problem, (problem.retryAfter ?? retrySeconds) * 1_000)
}

class OutcomeEventStream extends Readable {
  readonly #edge: Edge
  readonly #address: CommandAddress
  /** Closed when the last event has been sent, or when the client disconnects. */
  readonly #lifetime = new Lifetime()

  constructor(edge: Edge, address: CommandAddress, outcome: OutcomeState) {
    super()
    this.#edge = edge
    this.#address = address
    this.#lifetime.every(edge.limits.heartbeatMs, 'busy', () => this.push(': waiting\n\n'))
    this.#lifetime.after(edge.limits.eventStreamMsMax, 'busy', () => this.#finishAsPending())
    this.push(`retry: ${retrySeconds * 1_000}\n: outcome of ${address.command}\n\n`)
    if (outcome.state === 'done') this.#finish('outcome', outcome.body)
    else detach(this.#wait())
  }

  drain(): void {
    this.#finishAsPending()
  }

  override _read(): void {}

  override _destroy(error: Error | null, callback: (error?: Error | null) => void): void {
    this.#lifetime.end()
    this.#edge.eventStreams.release(this)
    callback(error)
  }

  async #wait(): Promise<void> {
    try {
      this.#finish('outcome', (await this.#edge.link.awaitOutcome(this.#address, this.#lifetime.signal)).body)
    } catch (cause) {
      if (this.#lifetime.isClosed) return
      const { command } = this.#address
      this.#finish(
        'problem',
        JSON.stringify(reportProblem(asHeadraceError(cause), this.#edge.log, 'waiting for an outcome failed', { command })),
      )
    }
  }

  #finishAsPending(): void {
    this.#finish('pending', pendingDocument(this.#address))
  }

  #finish(event: 'outcome' | 'pending' | 'problem', data: string): void {
    if (this.#lifetime.isClosed) return
    this.#lifetime.end()
    const id = event === 'outcome' ? `id: ${outcomeEventId}\n` : ''
    this.push(`event: ${event}\n${id}data: ${data.replace(/\r\n|\r|\n/g, '\ndata: ')}\n\n`)
    this.push(null)
  }
}
