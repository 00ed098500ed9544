/**
 * Writes replies to an edge, and limits the amount of reply data that the edge has not read yet.
 *
 * If an edge falls too far behind, the owner stops reading from it until it catches up, so the edge cannot request
 * more. The connection is closed only if the edge stops reading altogether. If a large reply were enough to close the
 * connection, the edge would reconnect and request that reply again forever.
 */
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'

/** A socket reports progress only when a whole write has completed. */
const chunkBytesMax = 1024 * 1024
const unreadBytesMax = 64 * 1024 * 1024
/** Under backpressure: how often the edge's progress is checked, and how long it may take to read one chunk. */
const pollEveryMs = 1_000
const chunkMsMax = 10_000

export class ReplyWriter {
  readonly #socket: Socket
  #chunks: Buffer[] = []
  /** Counts the queued chunks and the write in progress. */
  #bytes = 0
  #backpressure: Lifetime | null = null
  /** Count polls without progress instead of measuring elapsed time, because this process itself may have been paused. */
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

  /** Sends all queued data, and then closes the connection. */
  end(): void {
    for (const chunk of this.#chunks) this.#socket.write(chunk)
    this.#clear()
    this.#socket.end()
  }

  #writeNext(): void {
    // Combine small replies into one write. Otherwise each reply would take a separate event loop turn.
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
