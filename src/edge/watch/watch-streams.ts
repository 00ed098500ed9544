/** Serves the live queries of one edge: admits watchers up to `watchersMax`, and refuses the others. */
import type { FastifyBaseLogger, FastifyReply, FastifyRequest } from 'fastify'
import type { Registry } from 'prom-client'
import type { QueryMessage, WatchRequest } from '../../link/contract.ts'
import type { Sender } from '../../app/identify-caller.ts'
import { forward } from '../../link/forward.ts'
import { addWatchMetrics } from '../../operate/observe/watch-metrics.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOf } from '../../std/hash.ts'
import { Subscriptions } from '../../watch/subscriptions.ts'
import { checkTicket, issueTicket } from '../../watch/ticket.ts'
import type { IdentityCache } from '../admission/identity-cache.ts'
import { type Stream, StreamSlots } from '../admission/stream-slots.ts'
import type { ServedApp } from '../../process/served-app-contract.ts'
import type { LimitedServer } from '../server/connection-limit.ts'
import type { EdgeLimits } from '../options.ts'
import { asHeadraceError, type Problem, reportProblem, sendProblem } from '../routes/problem-document.ts'
import { parseQueryInput } from '../routes/query-input.ts'
import type { NamedRequest } from '../routes/named-request-type.ts'
import { problemEvent, streamHeaders } from '../routes/event-stream-format.ts'
import { type Connection, randomRetryMs } from './event-response.ts'
import { parseEntries, type SharedHost, SharedStream, sharedName } from './shared-stream.ts'
import { type StreamHost, WatchStream } from './watch-stream.ts'

/** The maximum number of watchers that are being identified. Commands need the rest of `queriesMax` for their own callers. */
const identifyingMax = 200
/** The maximum number of watchers that wait to be identified. Their connections still count toward the server's limit. */
const identifyWaitersMax = 2_000

/** Without `no-store`, Chromium makes a second stream of the same URL wait for the cache entry of the first. */
const headers = Object.entries({ ...streamHeaders, 'cache-control': 'no-store, no-cache, no-transform' })

function withHeaders(reply: FastifyReply): FastifyReply {
  for (const [name, value] of headers) reply.header(name, value)
  return reply
}

const wantsTicket = /;\s*ticket=1\b/

/** Repeats the access check of a request. With a `target`, checks the same request for another query (see `CheckAccess`). */
type Recheck = (target?: string) => Promise<QueryMessage>

/**
 * A client's `fetch` may add another user's credentials to each request. This tells the client which watches may share a
 * stream. The first part stands for the caller, and the second for the credentials.
 */
const callerIdOf = ({ raw }: FastifyRequest, { tenant, caller }: Sender): string =>
  `${digestOf(JSON.stringify([tenant, caller]))}.${digestOf(JSON.stringify([raw.headers.authorization, raw.headers.cookie]))}`

export interface WatchStreamsDependencies {
  readonly served: ServedApp
  readonly limits: EdgeLimits
  readonly log: FastifyBaseLogger
  readonly server: LimitedServer
  readonly identities: IdentityCache
  readonly registry: Registry
}

export class WatchStreams implements StreamHost, SharedHost {
  readonly subscriptions: Subscriptions
  readonly heartbeatMs: number
  readonly #dependencies: WatchStreamsDependencies
  readonly #slots: StreamSlots
  readonly #identifying = new Semaphore(identifyingMax)
  readonly #watch: WatchRequest
  /** The shared streams that have had a slot, and the number of slots that their entries have now. */
  readonly #shared = new Set<SharedStream>()
  #entryCount = 0
  /** The number that has been added to the server's limit on connections. */
  #addedConnections = 0
  /** A failed load ends all streams of its key with the same error, which is logged once. */
  readonly #problems = new WeakMap<HeadraceError, Problem>()

  constructor(dependencies: WatchStreamsDependencies) {
    const { served, limits, registry } = dependencies
    const onLag = addWatchMetrics(registry, () => this.subscriptions.groups)
    this.#dependencies = dependencies
    this.#watch = forward(() => served.link).watch
    this.heartbeatMs = limits.heartbeatMs
    this.#slots = new StreamSlots(limits.watchersMax, `All ${limits.watchersMax} streams that watchersMax allows are open.`)
    this.subscriptions = new Subscriptions(served.link, () => served.limits, onLag)
  }

  async messageOf(request: NamedRequest): Promise<QueryMessage> {
    const sender = await this.#identify(request)
    const input = parseQueryInput(request.query as Record<string, unknown>, this.#dependencies.served.limits.jsonDepthMax)
    return { query: request.params.name, ...sender, input }
  }

  async #identify(request: FastifyRequest): Promise<Sender> {
    if (this.#identifying.waiting >= identifyWaitersMax) throw new HeadraceError('overloaded', 'Too many watchers are being identified.')
    return this.#identifying.use(async () => this.#dependencies.identities.identify(request, this.subscriptions.identityAgeMsMax))
  }

  /** Never rejects. */
  async open(request: NamedRequest, reply: FastifyReply, connection: Connection, recheck: Recheck): Promise<void> {
    const isGone = (): boolean => request.raw.socket?.destroyed === true || reply.raw.writableEnded
    try {
      if (request.params.name === sharedName) {
        if (!isGone()) new SharedStream(this, parseEntries(request.query as Record<string, unknown>), reply, connection, recheck)
        return
      }
      const message = await this.messageOf(request)
      const ticket = wantsTicket.test(request.raw.headers.accept ?? '') ? await issueTicket(this.#watch, message) : undefined
      if (isGone()) return
      if (ticket !== undefined)
        return void withHeaders(reply).send(`event: ticket\ndata: ${ticket}\nid: ${callerIdOf(request, message)}\n\n`)
      this.#slots.acquire(message.tenant, () => new WatchStream(this, message, reply, connection, recheck))
      this.#updateConnectionLimit()
    } catch (error) {
      this.refuse(reply, asHeadraceError(error))
    }
  }

  checkTicket(message: QueryMessage, ticket: string): Promise<void> {
    return checkTicket(this.#watch, message, ticket)
  }

  acquireEntry(tenant: string, stream: SharedStream, open: () => Stream): void {
    this.#slots.acquire(tenant, open)
    this.#entryCount += 1
    this.#shared.add(stream)
    this.#updateConnectionLimit()
  }

  releaseEntry(entry: Stream): void {
    this.#slots.release(entry)
    this.#entryCount -= 1
  }

  /** Ends all streams, and refuses new ones. */
  close(): void {
    this.subscriptions.close()
  }

  onClose(stream: WatchStream | SharedStream): void {
    if (stream instanceof SharedStream) this.#shared.delete(stream)
    else this.#slots.release(stream)
    this.#updateConnectionLimit()
  }

  /** Watchers do not count toward the server's limit on connections, so they cannot lock out commands. */
  #updateConnectionLimit(): void {
    const { server } = this.#dependencies
    const connections = this.#slots.size - this.#entryCount + this.#shared.size
    if (server.maxConnections > 0) server.maxConnections += connections - this.#addedConnections
    this.#addedConnections = connections
  }

  setHeaders(reply: FastifyReply): FastifyReply {
    withHeaders(reply)
    // After the stream, the connection would count toward the server's limit again.
    if (reply.request.raw.httpVersionMajor === 1) reply.header('connection', 'close')
    return reply.header('headrace-heartbeat-ms', String(this.heartbeatMs))
  }

  /** An `EventSource` gives up after any status other than 200, so a transient refusal is a stream with one event. */
  refuse(reply: FastifyReply, error: HeadraceError): void {
    // The query has worked for a client that reconnects, so any error of the node may pass.
    const isReconnect = reply.request.raw.headers['last-event-id'] !== undefined
    if (error.retryable || (isReconnect && error.status >= 500))
      this.setHeaders(reply).send(problemEvent(this.problemOf(error), randomRetryMs()))
    else sendProblem(reply, this.problemOf(error))
  }

  problemOf(error: HeadraceError): Problem {
    return this.#problems.getOrInsertComputed(error, () => reportProblem(error, this.#dependencies.log, 'a live query failed'))
  }
}
