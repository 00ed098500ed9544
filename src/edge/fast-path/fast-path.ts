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
import { passDoor } from '../admission/authenticate.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest } from '../routes/exchange.ts'
import { WholeLines } from '../bulk/request-body.ts'
import type { ResolvedServerOptions } from '../options.ts'
import { getQuery } from '../routes/queries.ts'
import { ShortConnection, type Way } from './connection.ts'
import { type Plain, readPlain } from './request-parser.ts'
import { ShortReply } from './reply.ts'

/** How much longer than it announces Node lets a connection rest, in milliseconds. */
const restSlackMs = 1_000
/** For an expectation that it does not know, Node asks no route. */
const standInRequest = Buffer.from('GET / HTTP/1.1\r\nHost: short-way\r\nExpect: stand-in\r\n\r\n')

export class ShortWay implements Way {
  readonly silenceMsMax: Way['silenceMsMax']
  readonly #server: Server
  readonly #edge: Edge
  readonly #options: ResolvedServerOptions
  readonly #node: (socket: Socket) => void
  readonly #query: ReturnType<typeof getQuery>
  readonly #keptAlive: string
  readonly #connections = new Set<ShortConnection>()
  /** The one whose stand-in Node reads at this moment. */
  #leaving: ShortConnection | null = null

  /** Takes the connections of a server that does not listen yet. */
  constructor(server: Server, edge: Edge, options: ResolvedServerOptions) {
    const { headersTimeoutMs, socketTimeoutMs, idleTimeoutMs } = options
    this.silenceMsMax = { new: Math.min(headersTimeoutMs, socketTimeoutMs), busy: socketTimeoutMs, resting: idleTimeoutMs + restSlackMs }
    this.#server = server
    this.#edge = edge
    this.#options = options
    this.#query = getQuery(edge)
    this.#keptAlive = `Connection: keep-alive\r\nKeep-Alive: timeout=${Math.floor(idleTimeoutMs / 1_000)}\r\n`
    // The first is the server's own.
    const node = server.listeners('connection')[0] as (socket: Socket) => void
    this.#node = node.bind(server)
    server.off('connection', node).on('connection', (socket: Socket) => this.#accept(socket))
    server.on('checkExpectation', (_request, response) => this.#hearExpectation(response))
  }

  /** Closes the connections that have no request under way, as Node closes its own. */
  closeResting(): void {
    for (const connection of this.#connections) if (!connection.isBusy) connection.socket.destroy()
  }

  #accept(socket: Socket): void {
    if (isWatched(this.#server)) {
      this.#node(socket)
      return
    }
    const connection = new ShortConnection(socket, this)
    this.#connections.add(connection)
    socket.once('close', () => this.#connections.delete(connection))
  }

  read(piece: Buffer): Plain | null {
    // Fastify has its own answers while it closes.
    return this.#edge.draining ? null : readPlain(piece, this.#options)
  }

  answer({ kind, url, name, headers, body, parameters }: Plain, connection: ShortConnection): void {
    const edge = this.#edge
    const request: NamedRequest = {
      method: kind === 'query' ? 'GET' : 'POST',
      url,
      raw: { headers, httpVersionMajor: 1, socket: connection.socket },
      log: edge.log,
      params: { name },
      query: parameters,
      body: kind === 'lines' ? new WholeLines(body, connection.socket) : body,
    }
    const reply = new ShortReply(request, connection, this.#keptAlive)
    edge.requests += 1
    if (kind === 'query') {
      const send = (answer: string | Error): unknown => reply.send(answer)
      this.#query(request, reply).then(send, send)
      return
    }
    try {
      passDoor(edge, request, reply, postCommand)
    } catch (error) {
      reply.send(error as Error)
    }
  }

  refuseSilent(socket: Socket): void {
    if (this.#options.socketTimeoutMs < this.#options.headersTimeoutMs) socket.destroy()
    else this.#server.emit('clientError', Object.assign(new Error('Request timeout'), { code: 'ERR_HTTP_REQUEST_TIMEOUT' }), socket)
  }

  giveToNode(connection: ShortConnection, piece: Buffer, standIn: boolean): void {
    const { socket } = connection
    this.#connections.delete(connection)
    // Node's parser reads past the stream of the socket. The stream must have asked for more already, and is not
    // paused and resumed: it would start the reading later, behind the back of a parser that has stopped it.
    socket.read(0)
    this.#node(socket)
    this.#leaving = standIn ? connection : null
    socket.emit('data', standIn ? Buffer.concat([standInRequest, piece]) : piece)
    this.#leaving = null
  }

  #hearExpectation(response: ServerResponse): void {
    const connection = this.#leaving
    this.#leaving = null
    // 417 is what Node answers when nobody listens.
    if (connection === null) response.writeHead(417).end()
    else connection.standsIn(response)
  }
}

/** Agents that trace or count requests wrap `emit` of servers, or listen on a channel of Node or Fastify. They are to see all. */
function isWatched(server: Server): boolean {
  return server.emit !== EventEmitter.prototype.emit || watchedChannels.some(hasSubscribers)
}

const watchedChannels = ['http.server.request.start', 'http.server.response.finish', 'tracing:fastify.request.handler:start']
