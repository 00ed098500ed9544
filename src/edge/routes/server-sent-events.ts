/**
 * Waiting for an outcome by server-sent events (HTML Living Standard, 9.2).
 *
 *   open ── comment every heartbeatMs ──> event `outcome`, data the stored document ──> end
 *                                     └─> event `pending` after eventStreamMsMax, when the node stops,
 *                                         or when another tenant gets the place ──> end
 *
 * A browser opens an ended stream again by itself. With the last event's id
 * `outcome` it has what it came for, and is told to stop by 204; any other
 * Last-Event-ID changes nothing. After any status but 200 a browser gives up for
 * good, so an error that will pass is a stream, too: event `problem`, and the end.
 */
import { finished, Readable } from 'node:stream'
import type { FastifyReply } from 'fastify'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { singleValue } from '../../std/net/repeated-header.ts'
import type { CommandAddress, OutcomeState } from '../../link/contract.ts'
import { pendingDocument } from './responses.ts'
import type { Edge } from '../edge.ts'
import { asHeadraceError, closeWhenStopping, type Problem, reportProblem } from './problem-document.ts'

const outcomeEventId = 'outcome'
/** How long a browser waits before it opens an ended stream again. */
const retrySeconds = 1

const streamHeaders = {
  'content-type': 'text/event-stream; charset=utf-8',
  'cache-control': 'no-cache, no-transform',
  'x-accel-buffering': 'no',
}

export function wantsEvents(accept: string | undefined): boolean {
  return accept?.toLowerCase().includes('text/event-stream') ?? false
}

export function lastEventWasOutcome(header: string | readonly string[] | undefined): boolean {
  return header !== undefined && singleValue(header) === outcomeEventId
}

/** Starts an event stream. Throws 'streams-full' and 'stopping'. */
export function openOutcomeStream(edge: Edge, reply: FastifyReply, address: CommandAddress, outcome: OutcomeState): Readable {
  edge.refuseWhenDraining()
  const events = edge.eventStreams.acquire(address.tenant, () => new OutcomeEventStream(edge, address, outcome))
  // The server may have answered in our place, as when its time is up: Fastify then drops the stream unread.
  finished(reply.raw, () => events.destroy())
  reply.headers(streamHeaders)
  return events
}

/** A whole stream that tells a browser to come again. It takes no place among the open streams. */
export function retryEventBody(reply: FastifyReply, problem: Problem): string {
  closeWhenStopping(reply.headers(streamHeaders), problem)
  return `retry: ${(problem.retryAfter ?? retrySeconds) * 1_000}\nevent: problem\ndata: ${JSON.stringify(problem)}\n\n`
}

class OutcomeEventStream extends Readable {
  readonly #edge: Edge
  readonly #address: CommandAddress
  /** Over with the last event, or when the client has gone. */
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
    this.#finish('pending', pendingDocument(this.#address.command, this.#address.id))
  }

  #finish(event: 'outcome' | 'pending' | 'problem', data: string): void {
    if (this.#lifetime.isClosed) return
    this.#lifetime.end()
    const id = event === 'outcome' ? `id: ${outcomeEventId}\n` : ''
    this.push(`event: ${event}\n${id}data: ${data.replace(/\r\n|\r|\n/g, '\ndata: ')}\n\n`)
    this.push(null)
  }
}
