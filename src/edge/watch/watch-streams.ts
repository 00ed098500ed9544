/** Serves the live queries of one edge: admits streams up to `watchersMax`, and refuses the others. */
import type { FastifyBaseLogger } from 'fastify'
import type { Registry } from 'prom-client'
import type { Sender } from '../../link/contract.ts'
import { addWatchMetrics } from '../../observe/watch-metrics.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Subscriptions } from '../../watch/subscriptions.ts'
import type { IdentityCache } from '../admission/identity-cache.ts'
import { StreamSlots } from '../admission/open-stream-limiter.ts'
import type { LimitedServer, ServedApp } from '../contract.ts'
import type { EdgeLimits } from '../options.ts'
import { asHeadraceError, type Problem, reportProblem, sendProblem } from '../routes/problem-document.ts'
import { parseQueryInput } from '../routes/query-input.ts'
import type { Connection, NamedRequest, Reply, Request } from '../routes/request-reply-types.ts'
import { problemEvent, streamHeaders } from '../routes/event-stream-format.ts'
import { randomRetryMs, type StreamHost, WatchStream } from './watch-stream.ts'

/** The maximum number of watchers that are being identified. Commands need the rest of `queriesMax` for their own callers. */
const identifyingMax = 200
/** The maximum number of watchers that wait to be identified. Their connections still count toward the server's limit. */
const identifyWaitersMax = 2_000

/** Without `no-store`, Chromium makes a second stream of the same URL wait for the cache entry of the first. */
const headers = Object.entries({ ...streamHeaders, 'cache-control': 'no-store, no-cache, no-transform' })

export interface WatchStreamsDependencies {
  readonly served: ServedApp
  readonly limits: EdgeLimits
  readonly log: FastifyBaseLogger
  readonly server: LimitedServer
  readonly identities: IdentityCache
  readonly registry: Registry
}

export class WatchStreams implements StreamHost {
  readonly subscriptions: Subscriptions
  readonly heartbeatMs: number
  readonly #dependencies: WatchStreamsDependencies
  readonly #slots: StreamSlots
  readonly #identifying = new Semaphore(identifyingMax)
  /** The number that has been added to the server's limit on connections. */
  #addedConnections = 0
  /** A failed load ends all streams of its key with the same error, which is logged once. */
  readonly #problems = new WeakMap<HeadraceError, Problem>()

  constructor(dependencies: WatchStreamsDependencies) {
    const { served, limits, registry } = dependencies
    const onLag = addWatchMetrics(registry, () => this.subscriptions.groups)
    this.#dependencies = dependencies
    this.heartbeatMs = limits.heartbeatMs
    this.#slots = new StreamSlots(limits.watchersMax, `All ${limits.watchersMax} streams that watchersMax allows are open.`)
    this.subscriptions = new Subscriptions(served.link, () => served.limits, onLag)
  }

  async identify(request: Request): Promise<Sender> {
    if (this.#identifying.waiting >= identifyWaitersMax) throw new HeadraceError('overloaded', 'Too many watchers are being identified.')
    return this.#identifying.use(async () => this.#dependencies.identities.identify(request, this.subscriptions.identityAgeMsMax))
  }

  /** Responds to the request. `identify` is called for the later access checks. Never rejects. */
  async open(request: NamedRequest, reply: Reply, connection: Connection, identify = this.identify.bind(this, request)): Promise<void> {
    const { served } = this.#dependencies
    try {
      const sender = await this.identify(request)
      const input = parseQueryInput(request.query as Record<string, unknown>, served.limits.jsonDepthMax)
      if (request.raw.socket?.destroyed === true || reply.raw?.writableEnded === true) return
      const message = { query: request.params.name, ...sender, input }
      this.#slots.acquire(sender.tenant, () => new WatchStream(this, message, reply, connection, identify))
      this.#updateConnectionLimit()
    } catch (error) {
      this.refuse(reply, asHeadraceError(error))
    }
  }

  /** Ends all streams, and refuses new ones. */
  close(): void {
    this.subscriptions.close()
  }

  onClose(stream: WatchStream): void {
    this.#slots.release(stream)
    this.#updateConnectionLimit()
  }

  /** Watchers do not count toward the server's limit on connections, so they cannot lock out commands. */
  #updateConnectionLimit(): void {
    const { server } = this.#dependencies
    if (server.maxConnections > 0) server.maxConnections += this.#slots.size - this.#addedConnections
    this.#addedConnections = this.#slots.size
  }

  setHeaders(reply: Reply): Reply {
    for (const [name, value] of headers) reply.header(name, value)
    // After the stream, the connection would count toward the server's limit again.
    if (reply.request.raw.httpVersionMajor === 1) reply.header('connection', 'close')
    return reply.header('headrace-heartbeat-ms', String(this.heartbeatMs))
  }

  /** An `EventSource` gives up after any status other than 200, so a transient refusal is a stream with one event. */
  refuse(reply: Reply, error: HeadraceError): void {
    // The query has worked for a client that reconnects, so any error of the node may pass.
    const isReconnect = reply.request.raw.headers['last-event-id'] !== undefined
    if (error.retryable || (isReconnect && error.status >= 500)) this.setHeaders(reply).send(this.lastEventOf(error))
    else sendProblem(reply, this.#problemOf(error))
  }

  lastEventOf(error: HeadraceError): string {
    return problemEvent(this.#problemOf(error), randomRetryMs())
  }

  #problemOf(error: HeadraceError): Problem {
    const problem = this.#problems.get(error) ?? reportProblem(error, this.#dependencies.log, 'a live query failed')
    this.#problems.set(error, problem)
    return problem
  }
}
