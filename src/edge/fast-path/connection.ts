/**
 * A connection on the short way, one request at a time:
 *
 *   new ──plain──> busy <──plain── resting
 *                    └───answered────┘
 *
 * Any other piece gives it to Node, at once and for good. So does a piece that comes
 * before the last answer has left: Node knows how to take many requests together, and
 * how to hold back a client that does not read.
 *
 * Node first reads a request that stands in for those before. So it knows that the
 * connection is not new, and keeps its own answers behind the one that is under way.
 *
 * The time limits are those that Node has for the same state.
 */
import type { ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { PlainRequest } from './request-parser.ts'

/** What a connection asks of the way that it is on. */
export interface ConnectionHandler {
  /** Longest silence of a connection in each state, in milliseconds. */
  readonly inactivityMsMax: Readonly<Record<State, number>>
  /** Null for a piece that is Node's. */
  parse(chunk: Buffer): PlainRequest | null
  /** Ends in `endResponse` of the connection, or in its destruction. */
  respond(request: PlainRequest, connection: FastPathConnection): void
  /** Ends a connection that never sent a byte. */
  timeOutUnused(socket: Socket): void
  /** Has Node read the piece and all that follows; with `standIn`, the connection is then told `setPlaceholder`. */
  handOverToNode(connection: FastPathConnection, chunk: Buffer, needsPlaceholder: boolean): void
}

type State = 'new' | 'busy' | 'resting'

const ignore = (): void => {}
/** Nothing is written through a stand-in: by this event Node goes on to its next answer. */
const finish = (placeholder: ServerResponse): void => void placeholder.emit('finish')

export class FastPathConnection {
  readonly socket: Socket
  readonly #handler: ConnectionHandler
  #state: State = 'new'
  /** Holds the place of the answer that is under way, once Node has the connection. */
  #placeholder: ServerResponse | null = null
  /** For how long it was silent when its timer was set last; 0 while the timer has its shortest time. */
  #inactiveMs = 0

  constructor(socket: Socket, handler: ConnectionHandler) {
    this.socket = socket
    this.#handler = handler
    this.#resetTimeout()
    // An error has destroyed the socket already.
    socket.on('data', this.#onData).on('end', this.#onEnd).on('timeout', this.#onTimeout).on('error', ignore)
  }

  get isBusy(): boolean {
    return this.#state === 'busy'
  }

  /** Writes a part of the answer. False when the rest should wait for 'drain' of the socket. */
  write(text: string): boolean {
    if (this.#inactiveMs > 0) this.#resetTimeout()
    return this.socket.writable && this.socket.write(text)
  }

  /** All of the answer is written. */
  endResponse(closes: boolean): void {
    if (closes) {
      this.socket.destroySoon()
      return
    }
    this.#state = 'resting'
    // As after an answer of Node: a tick later, and not on a connection that has ended.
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

  /** As Node does: who says that nothing more comes is not answered any more. */
  readonly #onEnd = (): void => {
    this.socket.end()
  }

  /** One timer for all states, which each byte puts off: to set it anew would cost each request twice. */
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
