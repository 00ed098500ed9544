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
const chunkBytesMax = 1024 * 1024
/** Bytes of answers that one edge has not read; past it the edge is far behind. */
const unreadBytesMax = 64 * 1024 * 1024
/** Between two looks at an edge that is far behind, and how long it may take for a piece, in milliseconds. */
const pollEveryMs = 1_000
const chunkMsMax = 10_000

export class ReplyWriter {
  readonly #socket: Socket
  /** What the socket has not been given yet. */
  #chunks: Buffer[] = []
  /** Of those pieces, and of the write that is under way. */
  #bytes = 0
  /** Lasts while the edge is far behind. */
  #backpressure: Lifetime | null = null
  /** Counted, not timed: this process may have stood still. */
  #stalledPolls = 0

  constructor(socket: Socket) {
    this.#socket = socket
    socket.on('close', () => this.#clear())
  }

  write(bytes: Buffer): void {
    const socket = this.#socket
    if (!socket.writable) return
    const isIdle = this.#bytes === 0
    if (isIdle && socket.writableLength + bytes.length <= chunkBytesMax) {
      socket.write(bytes)
      return
    }
    for (let at = 0; at < bytes.length; at += chunkBytesMax) this.#chunks.push(bytes.subarray(at, at + chunkBytesMax))
    this.#bytes += bytes.length
    if (isIdle) this.#writeNext()
    if (this.#bytes > unreadBytesMax) this.#backpressure ??= this.#startBackpressure()
  }

  /** Ends the connection behind all that was written. */
  end(): void {
    for (const chunk of this.#chunks) this.#socket.write(chunk)
    this.#clear()
    this.#socket.end()
  }

  #writeNext(): void {
    // Small answers go together, or each of them would take a turn of the event loop.
    let [count, size] = [0, 0]
    for (; count < this.#chunks.length && size < chunkBytesMax; count++) size += (this.#chunks[count] as Buffer).length
    this.#socket.write(Buffer.concat(this.#chunks.splice(0, count), size), (error) => {
      if (error || !this.#socket.writable) return
      this.#bytes -= size
      this.#stalledPolls = 0
      if (this.#bytes <= unreadBytesMax) this.#endBackpressure()
      if (this.#bytes > 0) this.#writeNext()
    })
  }

  #startBackpressure(): Lifetime {
    const backpressure = new Lifetime()
    this.#socket.pause()
    backpressure.onClose(() => this.#socket.resume())
    backpressure.every(pollEveryMs, 'idle', () => {
      this.#stalledPolls += 1
      if (this.#stalledPolls * pollEveryMs >= chunkMsMax) this.#socket.destroy()
    })
    return backpressure
  }

  #endBackpressure(): void {
    this.#backpressure?.end()
    this.#backpressure = null
  }

  #clear(): void {
    this.#chunks = []
    this.#endBackpressure()
  }
}
