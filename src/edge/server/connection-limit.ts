/**
 * Enforces `connectionsMax`. Node's own limit closes a connection without a response, so it only protects the last file
 * descriptors here.
 *
 * A connection beyond the limit is an excess connection. It gets one response, and is then closed:
 *
 * - A health check, a client's probe or an operator's GET request is served, so that a full node does not look dead.
 * - Any other request is held back, and then gets 503. When another connection closes, the oldest held request
 *   takes its place, and is served.
 *
 * A refused connection lasts at most `headersTimeoutMs`, plus `holdMsMax`, plus the time of the lingering close.
 */
import type { IncomingMessage, RequestListener, Server, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import { FifoSet } from '../../std/collections/fifo-set.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { readOpenFilesLimit, reservedFiles } from '../../std/os/socket-limits.ts'
import { problemEvent, streamHeaders, wantsEvents } from '../routes/event-stream-format.ts'
import { problemMediaType, problemOf } from '../routes/problem-document.ts'
import { randomRetryMs } from '../watch/event-response.ts'
import { lingeringClose } from './lingering-close.ts'

/** The part of a Node.js server that limits and counts its connections. */
export interface LimitedServer {
  maxConnections: number
  getConnections(done: (error: Error | null, count: number) => void): void
}

/** The hold grows with the number of excess connections, so callers that reconnect at once get about 250 refusals a second in all. */
const holdMsPerConnection = 4
const holdMsMax = 5_000

const alwaysServed = /^\/(?:(?:livez|readyz|metrics)(?:\?|$)|admin\/|outcomes\/[^?]*\?(?:.*&)?probe(?:[=&]|$))/
const problem = problemOf(new HeadraceError('connections-full'))
const problemText = JSON.stringify(problem)
const problemHeaders = { 'content-type': problemMediaType, 'retry-after': String(problem.retryAfter) }

export class ConnectionLimit implements LimitedServer {
  maxConnections: number
  #admitted = 0
  readonly #excess = new Set<Socket>()
  /** For each held request, oldest first, the function that serves or refuses it. */
  readonly #held = new FifoSet<() => void>()

  /** `server` must not be listening yet. */
  constructor(server: Server, connectionsMax: number) {
    this.maxConnections = connectionsMax
    const files = readOpenFilesLimit()
    if (files !== null) server.maxConnections = Math.max(files - reservedFiles, Math.floor(files / 2))
    server.on('connection', (socket: Socket) => {
      if (!this.#tryAdmit(socket)) this.#excess.add(socket)
      socket.on('close', () => {
        if (this.#excess.delete(socket)) return
        this.#admitted -= 1
        while (this.#admitted < this.maxConnections && this.#held.size > 0) this.#held.first?.()
      })
    })
    const serve = server.listeners('request')[0] as RequestListener
    server.off('request', serve).on('request', (request, response) => {
      if (this.#excess.has(request.socket)) this.#onExcessRequest(request, response, serve)
      else serve(request, response)
    })
  }

  getConnections(done: (error: null, count: number) => void): void {
    done(null, this.#admitted)
  }

  #tryAdmit(socket: Socket): boolean {
    if (this.#admitted >= this.maxConnections) return false
    this.#admitted += 1
    this.#excess.delete(socket)
    return true
  }

  #onExcessRequest(request: IncomingMessage, response: ServerResponse, serve: RequestListener): void {
    const { socket, method, url = '' } = request
    // A pipelined request has no socket yet. Its response is queued at once, because Node stops reading when responses pile up.
    if (response.socket === null) return void response.writeHead(problem.status, problemHeaders).end(problemText)
    if ((method === 'GET' || method === 'HEAD') && alwaysServed.test(url)) return serve(request, response.setHeader('connection', 'close'))
    const endHold = (): void => {
      clearTimeout(timer)
      this.#held.delete(decide)
    }
    const decide = (): void => {
      endHold()
      if (socket.destroyed) return
      if (this.#tryAdmit(socket)) serve(request, response)
      else refuse(request, response)
    }
    const timer = setTimeout(decide, Math.min(this.#excess.size * holdMsPerConnection, holdMsMax))
    this.#held.add(decide)
    socket.once('close', endHold)
    if (this.#admitted < this.maxConnections) decide()
  }
}

function refuse(request: IncomingMessage, response: ServerResponse): void {
  // An `EventSource` gives up after any status other than 200, so a watcher's refusal is a stream with one event.
  const isWatcher = request.url?.startsWith('/queries/') === true && wantsEvents(request)
  const [status, headers, text] = isWatcher
    ? [200, streamHeaders, problemEvent(problem, randomRetryMs())]
    : [problem.status, problemHeaders, problemText]
  response.writeHead(status, { ...headers, 'content-length': Buffer.byteLength(text), connection: 'close' })
  // The response is not ended, because Node would then close the socket while a part of the request may be unread.
  if (request.method === 'HEAD') response.flushHeaders()
  else response.write(text)
  lingeringClose(request)
}
