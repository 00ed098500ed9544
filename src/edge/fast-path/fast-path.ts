/**
 * The short way: plain requests (`request-parser.ts`) go from the bytes of their socket to the
 * code of their route, past Node's HTTP and Fastify, which are 40% of what an order
 * costs an edge. Whatever is not plain goes to Node with its connection, so that this
 * folder never decides what a strange request means. Queries are read for that reason:
 * they come on the same connections as commands.
 *
 * Callers cannot tell the ways apart; `test/http/fast-path` compares them. Hooks of a server
 * do not see these requests, so it is for `headrace start` alone.
 *
 * `npm run bench -- embedded` measures both ways. When this one no longer pays, it goes.
 */
import { hasSubscribers } from 'node:diagnostics_channel'
import { EventEmitter } from 'node:events'
import type { Server, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import { postCommand } from '../routes/commands.ts'
import { authenticate } from '../admission/authenticate.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from '../routes/request-reply.ts'
import { BufferedBulkBody } from '../bulk/request-body.ts'
import type { ResolvedServerOptions } from '../options.ts'
import { getQuery } from '../routes/queries.ts'
import { FastPathConnection, type ConnectionHandler } from './connection.ts'
import { type PlainRequest, parsePlainRequest } from './request-parser.ts'
import { FastPathReply } from './reply.ts'

/** How much longer than it announces Node lets a connection rest, in milliseconds. */
const idleSlackMs = 1_000
/** For an expectation that it does not know, Node asks no route. */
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
  /** The one whose stand-in Node reads at this moment. */
  #handingOver: FastPathConnection | null = null

  /** Takes the connections of a server that does not listen yet. */
  constructor(server: Server, edge: Edge, options: ResolvedServerOptions) {
    const { headersTimeoutMs, socketTimeoutMs, idleTimeoutMs } = options
    this.inactivityMsMax = { new: Math.min(headersTimeoutMs, socketTimeoutMs), busy: socketTimeoutMs, resting: idleTimeoutMs + idleSlackMs }
    this.#server = server
    this.#edge = edge
    this.#options = options
    this.#query = getQuery(edge)
    this.#keepAliveHeaders = `Connection: keep-alive\r\nKeep-Alive: timeout=${Math.floor(idleTimeoutMs / 1_000)}\r\n`
    // The first is the server's own.
    const nodeListener = server.listeners('connection')[0] as (socket: Socket) => void
    this.#nodeListener = nodeListener.bind(server)
    server.off('connection', nodeListener).on('connection', (socket: Socket) => this.#accept(socket))
    server.on('checkExpectation', (_request, response) => this.#onExpectation(response))
  }

  /** Closes the connections that have no request under way, as Node closes its own. */
  closeIdle(): void {
    for (const connection of this.#connections) if (!connection.isBusy) connection.socket.destroy()
  }

  #accept(socket: Socket): void {
    if (isInstrumented(this.#server)) {
      this.#nodeListener(socket)
      return
    }
    const connection = new FastPathConnection(socket, this)
    this.#connections.add(connection)
    socket.once('close', () => this.#connections.delete(connection))
  }

  parse(chunk: Buffer): PlainRequest | null {
    // Fastify has its own answers while it closes.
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
    // Node's parser reads past the stream of the socket. The stream must have asked for more already, and is not
    // paused and resumed: it would start the reading later, behind the back of a parser that has stopped it.
    socket.read(0)
    this.#nodeListener(socket)
    this.#handingOver = needsPlaceholder ? connection : null
    socket.emit('data', needsPlaceholder ? Buffer.concat([placeholderRequest, chunk]) : chunk)
    this.#handingOver = null
  }

  #onExpectation(response: ServerResponse): void {
    const connection = this.#handingOver
    this.#handingOver = null
    // 417 is what Node answers when nobody listens.
    if (connection === null) response.writeHead(417).end()
    else connection.setPlaceholder(response)
  }
}

/** Agents that trace or count requests wrap `emit` of servers, or listen on a channel of Node or Fastify. They are to see all. */
function isInstrumented(server: Server): boolean {
  return server.emit !== EventEmitter.prototype.emit || instrumentationChannels.some(hasSubscribers)
}

const instrumentationChannels = ['http.server.request.start', 'http.server.response.finish', 'tracing:fastify.request.handler:start']
