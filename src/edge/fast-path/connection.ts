/**
 * A client connection on the fast path. The connection serves one request at a time, and accepts only plain requests
 * (see `request-parser.ts`):
 *
 *   new ──plain──> busy <──plain── resting
 *                    └───responded───┘
 *
 * Any other chunk of data hands the connection over to Node's HTTP server, immediately and permanently. The same
 * happens if a chunk arrives before the previous response has been sent, because Node already handles pipelined
 * requests and applies backpressure to a client that does not read.
 *
 * If the connection has served a request before the handover, Node first reads a placeholder request that represents
 * the earlier requests. Node then knows that the connection is not new, and queues its own responses behind the
 * response that is in progress. The *placeholder* is Node's response object for that request. It holds the position of
 * the fast path's response in Node's queue, and nothing is written to it.
 *
 * Each state has the same timeout as in Node's HTTP server.
 */
import type { ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { PlainRequest } from './request-parser.ts'

export interface ConnectionHandler {
  readonly inactivityMsMax: Readonly<Record<State, number>>
  /** Returns null if Node must handle the chunk. */
  parse(chunk: Buffer): PlainRequest | null
  /** Must eventually call the connection's `endResponse`, or destroy the socket. */
  respond(request: PlainRequest, connection: FastPathConnection): void
  /** Closes a connection that timed out without ever sending a byte. */
  timeOutUnused(socket: Socket): void
  /** Passes the chunk and all later data to Node. If `needsPlaceholder` is true, must call the connection's `setPlaceholder`. */
  handOverToNode(connection: FastPathConnection, chunk: Buffer, needsPlaceholder: boolean): void
}

type State = 'new' | 'busy' | 'resting'

const ignore = (): void => {}
/** The 'finish' event makes Node proceed to the next queued response. */
const finish = (placeholder: ServerResponse): void => void placeholder.emit('finish')

export class FastPathConnection {
  readonly socket: Socket
  readonly #handler: ConnectionHandler
  #state: State = 'new'
  /** Stands for the response that was unfinished at the handover. */
  #placeholder: ServerResponse | null = null
  /**
   * How long the connection had already been inactive when its timer was last set. Normally this is 0, and the timer
   * has the shortest timeout of any state. If the timer fires and the current state allows more time, this value grows
   * and the timer is set again.
   */
  #inactiveMs = 0

  constructor(socket: Socket, handler: ConnectionHandler) {
    this.socket = socket
    this.#handler = handler
    this.#resetTimeout()
    // Errors can be ignored, because the socket is already destroyed when 'error' is emitted.
    socket.on('data', this.#onData).on('end', this.#onEnd).on('timeout', this.#onTimeout).on('error', ignore)
  }

  get isBusy(): boolean {
    return this.#state === 'busy'
  }

  /** Returns false if the caller should wait for the socket's 'drain' event before writing more. */
  write(text: string): boolean {
    if (this.#inactiveMs > 0) this.#resetTimeout()
    return this.socket.writable && this.socket.write(text)
  }

  /** Leaves the socket to a response that lasts until the connection closes, and that has its own timeouts. */
  release(): Socket {
    return this.socket.setTimeout(0)
  }

  endResponse(closes: boolean): void {
    if (closes) {
      this.socket.destroySoon()
      return
    }
    this.#state = 'resting'
    // Finish the placeholder as Node finishes its own responses: on the next tick, and only if the connection is still writable.
    if (this.#placeholder !== null && this.socket.writable) process.nextTick(finish, this.#placeholder)
  }

  setPlaceholder(response: ServerResponse): void {
    if (this.isBusy) this.#placeholder = response
    else finish(response)
  }

  get #isBusyOrWriting(): boolean {
    return this.isBusy || this.socket.writableLength > 0
  }

  readonly #onData = (chunk: Buffer): void => {
    if (this.#inactiveMs > 0) this.#resetTimeout()
    const request = this.#isBusyOrWriting ? null : this.#handler.parse(chunk)
    if (request === null) {
      this.socket.off('data', this.#onData).off('end', this.#onEnd).off('timeout', this.#onTimeout).off('error', ignore)
      this.#handler.handOverToNode(this, chunk, this.#state !== 'new')
      return
    }
    this.#state = 'busy'
    this.#handler.respond(request, this)
  }

  /** If the client closes its side of the connection, it gets no further response. Node's HTTP server behaves the same way. */
  readonly #onEnd = (): void => {
    this.socket.end()
  }

  /**
   * All states share one timer, which any traffic postpones. A timer for each state would have to be set twice for
   * every request.
   */
  #resetTimeout(): void {
    this.#inactiveMs = 0
    this.socket.setTimeout(Math.min(...Object.values(this.#handler.inactivityMsMax)))
  }

  readonly #onTimeout = (): void => {
    this.#inactiveMs += this.socket.timeout ?? 0
    const leftMs = this.#handler.inactivityMsMax[this.#isBusyOrWriting ? 'busy' : this.#state] - this.#inactiveMs
    if (leftMs > 0) this.socket.setTimeout(leftMs)
    else if (this.#state === 'new') this.#handler.timeOutUnused(this.socket)
    else this.socket.destroy()
  }
}
