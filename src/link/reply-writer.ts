/**
 * Writes answers to an edge, and bounds what the edge has not read.
 *
 * An edge that is far behind is not listened to until it has caught up, so it can
 * ask for nothing more. It loses its connection only when it reads nothing: after a
 * cut for the size of an answer, it would ask for that answer again, for ever.
 */
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'

/** Bytes of one write. A socket tells only when a whole write has left. */
const pieceBytesMax = 1024 * 1024
/** Bytes of answers that one edge has not read; past it the edge is far behind. */
const unreadBytesMax = 64 * 1024 * 1024
/** Between two looks at an edge that is far behind, and how long it may take for a piece, in milliseconds. */
const lookEveryMs = 1_000
const pieceMsMax = 10_000

export class Outlet {
  readonly #socket: Socket
  /** What the socket has not been given yet. */
  #pieces: Buffer[] = []
  /** Of those pieces, and of the write that is under way. */
  #bytes = 0
  /** Lasts while the edge is far behind. */
  #behind: Lifetime | null = null
  /** Counted, not timed: this process may have stood still. */
  #looks = 0

  constructor(socket: Socket) {
    this.#socket = socket
    socket.on('close', () => this.#clear())
  }

  write(bytes: Buffer): void {
    const socket = this.#socket
    if (!socket.writable) return
    const isIdle = this.#bytes === 0
    if (isIdle && socket.writableLength + bytes.length <= pieceBytesMax) {
      socket.write(bytes)
      return
    }
    for (let at = 0; at < bytes.length; at += pieceBytesMax) this.#pieces.push(bytes.subarray(at, at + pieceBytesMax))
    this.#bytes += bytes.length
    if (isIdle) this.#writeNext()
    if (this.#bytes > unreadBytesMax) this.#behind ??= this.#watch()
  }

  /** Ends the connection behind all that was written. */
  end(): void {
    for (const piece of this.#pieces) this.#socket.write(piece)
    this.#clear()
    this.#socket.end()
  }

  #writeNext(): void {
    // Small answers go together, or each of them would take a turn of the event loop.
    let [count, size] = [0, 0]
    for (; count < this.#pieces.length && size < pieceBytesMax; count++) size += (this.#pieces[count] as Buffer).length
    this.#socket.write(Buffer.concat(this.#pieces.splice(0, count), size), (error) => {
      if (error || !this.#socket.writable) return
      this.#bytes -= size
      this.#looks = 0
      if (this.#bytes <= unreadBytesMax) this.#caughtUp()
      if (this.#bytes > 0) this.#writeNext()
    })
  }

  #watch(): Lifetime {
    const behind = new Lifetime()
    this.#socket.pause()
    behind.atClose(() => this.#socket.resume())
    behind.every(lookEveryMs, 'idle', () => {
      this.#looks += 1
      if (this.#looks * lookEveryMs >= pieceMsMax) this.#socket.destroy()
    })
    return behind
  }

  #caughtUp(): void {
    this.#behind?.end()
    this.#behind = null
  }

  #clear(): void {
    this.#pieces = []
    this.#caughtUp()
  }
}
