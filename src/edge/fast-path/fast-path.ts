/**
 * The fast path passes plain requests (defined in `request-parser.ts`) from the socket directly to the route code. It
 * bypasses Node's HTTP server and Fastify, which account for 40% of the edge's cost per command. Any other request is
 * handed to Node together with its connection, so this folder never has to interpret an unusual request. The fast path
 * also serves queries, because they arrive on the same connections as commands and would otherwise cause a handover.
 *
 * Clients cannot distinguish the fast path from the normal path. The tests in `test/http/fast-path` compare the two.
 * Server hooks do not see fast-path requests, so only `headrace start` uses the fast path.
 *
 * `npm run bench -- embedded` measures both paths. Remove the fast path if it stops being worth its cost.
 */
import { hasSubscribers } from 'node:diagnostics_channel'
import { EventEmitter } from 'node:events'
import type { Server, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import { detach } from '../../std/async/detach.ts'
import { wantsEvents } from '../routes/event-stream-format.ts'
import { postCommand } from '../routes/commands.ts'
import { authenticate } from '../admission/authenticate.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from '../routes/request-reply-types.ts'
import { BufferedBulkBody } from '../bulk/bulk-body.ts'
import type { ResolvedServerOptions } from '../options.ts'
import { getQuery } from '../routes/queries.ts'
import type { ConnectionLimit } from '../server/connection-limit.ts'
import { FastPathConnection, type ConnectionHandler } from './connection.ts'
import { type PlainRequest, parsePlainRequest } from './request-parser.ts'
import { FastPathReply } from './reply.ts'

/** Node keeps an idle connection open this much longer than the keep-alive timeout that it announces. */
const idleSlackMs = 1_000
/** This request reaches no route, because Node does not route a request with an unknown `Expect` header. */
const placeholderRequest = Buffer.from('GET / HTTP/1.1\r\nHost: fast-path\r\nExpect: stand-in\r\n\r\n')

export class FastPath implements ConnectionHandler {
  readonly inactivityMsMax: ConnectionHandler['inactivityMsMax']
  readonly #server: Server
  readonly #edge: Edge
  readonly #options: ResolvedServerOptions
  readonly #nodeListener: (socket: Socket) => void
  readonly #query: ReturnType<typeof getQuery>
  readonly #keepAliveHeaders: string
  readonly #connections = new Set<FastPathConnection>()
  /** Set only while Node parses the placeholder request of this connection (see `connection.ts`). */
  #handingOver: FastPathConnection | null = null

  /** Takes over the incoming connections of `server`, which must not be listening yet. */
  constructor(server: Server, edge: Edge, options: ResolvedServerOptions, limit: ConnectionLimit) {
    const { headersTimeoutMs, socketTimeoutMs, idleTimeoutMs } = options
    this.inactivityMsMax = { new: Math.min(headersTimeoutMs, socketTimeoutMs), busy: socketTimeoutMs, resting: idleTimeoutMs + idleSlackMs }
    this.#server = server
    this.#edge = edge
    this.#options = options
    this.#query = getQuery(edge)
    this.#keepAliveHeaders = `Connection: keep-alive\r\nKeep-Alive: timeout=${Math.floor(idleTimeoutMs / 1_000)}\r\n`
    // The first 'connection' listener is the one that Node's HTTP server registered itself.
    const nodeListener = server.listeners('connection')[0] as (socket: Socket) => void
    this.#nodeListener = nodeListener.bind(server)
    server.off('connection', nodeListener).on('connection', (socket: Socket) => this.#accept(socket, limit))
    server.on('checkExpectation', (_request, response) => this.#onExpectation(response))
  }

  /** Closes the connections that have no request in progress, as Node does with its own idle connections. */
  closeIdle(): void {
    for (const connection of this.#connections) if (!connection.isBusy) connection.socket.destroy()
  }

  #accept(socket: Socket, limit: ConnectionLimit): void {
    if (limit.isExcess(socket) || isInstrumented(this.#server)) {
      this.#nodeListener(socket)
      return
    }
    const connection = new FastPathConnection(socket, this)
    this.#connections.add(connection)
    socket.once('close', () => this.#connections.delete(connection))
  }

  parse(chunk: Buffer): PlainRequest | null {
    // During shutdown, leave all requests to Fastify, which sends special responses while it closes.
    return this.#edge.draining ? null : parsePlainRequest(chunk, this.#options)
  }

  respond({ kind, url, name, headers, body, parameters }: PlainRequest, connection: FastPathConnection): void {
    const edge = this.#edge
    const request: NamedRequest = {
      method: kind === 'query' ? 'GET' : 'POST',
      url,
      raw: { headers, httpVersionMajor: 1, socket: connection.socket },
      log: edge.log,
      params: { name },
      query: parameters,
      body: kind === 'lines' ? new BufferedBulkBody(body, connection.socket) : body,
    }
    const reply = new FastPathReply(request, connection, this.#keepAliveHeaders)
    edge.requests += 1
    if (wantsEvents(request)) return detach(edge.watchStreams.open(request, reply, connection.socket))
    if (kind === 'query') {
      const send = (result: string | Error): unknown => reply.send(result)
      this.#query(request, reply).then(send, send)
      return
    }
    try {
      authenticate(edge, request, reply, postCommand)
    } catch (error) {
      reply.send(error as Error)
    }
  }

  timeOutUnused(socket: Socket): void {
    if (this.#options.socketTimeoutMs < this.#options.headersTimeoutMs) socket.destroy()
    else this.#server.emit('clientError', Object.assign(new Error('Request timeout'), { code: 'ERR_HTTP_REQUEST_TIMEOUT' }), socket)
  }

  handOverToNode(connection: FastPathConnection, chunk: Buffer, needsPlaceholder: boolean): void {
    const { socket } = connection
    this.#connections.delete(connection)
    // Node's HTTP parser reads directly from the socket's handle, and bypasses the socket's stream. The stream must not restart
    // the reading later, after the parser has stopped it. To prevent that, make the stream request more data now, and do not
    // pause and resume it.
    socket.read(0)
    this.#nodeListener(socket)
    this.#handingOver = needsPlaceholder ? connection : null
    socket.emit('data', needsPlaceholder ? Buffer.concat([placeholderRequest, chunk]) : chunk)
    this.#handingOver = null
  }

  #onExpectation(response: ServerResponse): void {
    const connection = this.#handingOver
    this.#handingOver = null
    // Outside a handover, this `Expect` header comes from a real client. Respond as Node does when 'checkExpectation'
    // has no listener.
    if (connection === null) response.writeHead(417).end()
    else connection.setPlaceholder(response)
  }
}

/**
 * Tracing agents must see every request. They wrap the server's `emit`, or subscribe to a diagnostics channel of Node
 * or Fastify.
 */
function isInstrumented(server: Server): boolean {
  return server.emit !== EventEmitter.prototype.emit || instrumentationChannels.some(hasSubscribers)
}

const instrumentationChannels = ['http.server.request.start', 'http.server.response.finish', 'tracing:fastify.request.handler:start']
