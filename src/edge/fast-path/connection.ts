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
import type { Plain } from './request-parser.ts'

/** What a connection asks of the way that it is on. */
export interface Way {
  /** Longest silence of a connection in each state, in milliseconds. */
  readonly silenceMsMax: Readonly<Record<State, number>>
  /** Null for a piece that is Node's. */
  read(piece: Buffer): Plain | null
  /** Ends in `answered` of the connection, or in its destruction. */
  answer(plain: Plain, connection: ShortConnection): void
  /** Ends a connection that never sent a byte. */
  refuseSilent(socket: Socket): void
  /** Has Node read the piece and all that follows; with `standIn`, the connection is then told `standsIn`. */
  giveToNode(connection: ShortConnection, piece: Buffer, standIn: boolean): void
}

type State = 'new' | 'busy' | 'resting'

const ignore = (): void => {}
/** Nothing is written through a stand-in: by this event Node goes on to its next answer. */
const finish = (standIn: ServerResponse): void => void standIn.emit('finish')

export class ShortConnection {
  readonly socket: Socket
  readonly #way: Way
  #state: State = 'new'
  /** Holds the place of the answer that is under way, once Node has the connection. */
  #standIn: ServerResponse | null = null
  /** For how long it was silent when its timer was set last; 0 while the timer has its shortest time. */
  #silentMs = 0

  constructor(socket: Socket, way: Way) {
    this.socket = socket
    this.#way = way
    this.#watchAnew()
    // An error has destroyed the socket already.
    socket.on('data', this.#hear).on('end', this.#hearEnd).on('timeout', this.#hearSilence).on('error', ignore)
  }

  get isBusy(): boolean {
    return this.#state === 'busy'
  }

  /** Writes a part of the answer. False when the rest should wait for 'drain' of the socket. */
  write(text: string): boolean {
    if (this.#silentMs > 0) this.#watchAnew()
    return this.socket.writable && this.socket.write(text)
  }

  /** All of the answer is written. */
  answered(closes: boolean): void {
    if (closes) {
      this.socket.destroySoon()
      return
    }
    this.#state = 'resting'
    // As after an answer of Node: a tick later, and not on a connection that has ended.
    if (this.#standIn !== null && this.socket.writable) process.nextTick(finish, this.#standIn)
  }

  standsIn(response: ServerResponse): void {
    if (this.isBusy) this.#standIn = response
    else finish(response)
  }

  get #isAtWork(): boolean {
    return this.isBusy || this.socket.writableLength > 0
  }

  readonly #hear = (piece: Buffer): void => {
    if (this.#silentMs > 0) this.#watchAnew()
    const plain = this.#isAtWork ? null : this.#way.read(piece)
    if (plain === null) {
      this.socket.off('data', this.#hear).off('end', this.#hearEnd).off('timeout', this.#hearSilence).off('error', ignore)
      this.#way.giveToNode(this, piece, this.#state !== 'new')
      return
    }
    this.#state = 'busy'
    this.#way.answer(plain, this)
  }

  /** As Node does: who says that nothing more comes is not answered any more. */
  readonly #hearEnd = (): void => {
    this.socket.end()
  }

  /** One timer for all states, which each byte puts off: to set it anew would cost each request twice. */
  #watchAnew(): void {
    this.#silentMs = 0
    this.socket.setTimeout(Math.min(...Object.values(this.#way.silenceMsMax)))
  }

  readonly #hearSilence = (): void => {
    this.#silentMs += this.socket.timeout ?? 0
    const leftMs = this.#way.silenceMsMax[this.#isAtWork ? 'busy' : this.#state] - this.#silentMs
    if (leftMs > 0) this.socket.setTimeout(leftMs)
    else if (this.#state === 'new') this.#way.refuseSilent(this.socket)
    else this.socket.destroy()
  }
}
