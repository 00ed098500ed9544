/** The body of a bulk request, which is read while it streams in. */
import type { IncomingMessage } from 'node:http'
import type { Socket } from 'node:net'
import type { Readable } from 'node:stream'
import type { FastifyReply } from 'fastify'
import { lingeringClose } from '../server/lingering-close.ts'

export const ndjsonMediaType = 'application/x-ndjson'

interface BulkBodyReader {
  /** Called when more bytes are available, or when the body has ended or broken off. */
  wake(): void
  /** True if the request was stopped to make room for another tenant. The client did nothing wrong. */
  readonly isEvicted: boolean
}

export class BulkBody {
  readonly #stream: Readable
  readonly #message: IncomingMessage
  readonly #bulkSockets: WeakSet<Socket>

  /** `stream` is the same object as `message`, unless a Fastify hook has replaced the body stream. */
  constructor(stream: Readable, message: IncomingMessage, bulkSockets: WeakSet<Socket>) {
    this.#stream = stream
    this.#message = message
    this.#bulkSockets = bulkSockets
  }

  /** Returns null if no bytes are available at the moment. */
  read(): Buffer | null {
    return this.#stream.read() as Buffer | null
  }

  /** 'read' after all bytes have been read, or 'broken' if the client disconnected before that. */
  get state(): 'open' | 'read' | 'broken' {
    return this.#stream.readableEnded ? 'read' : this.#stream.destroyed ? 'broken' : 'open'
  }

  open(reader: BulkBodyReader, reply: FastifyReply): void {
    const message = this.#message
    this.#bulkSockets.add(message.socket)
    for (const event of ['readable', 'end', 'close', 'error']) this.#stream.on(event, () => reader.wake())
    reply.raw.once('finish', () => {
      // If the response finishes before the request is complete, the rest of the request will never be read, so close the
      // connection. A request from Fastify's `inject` has no connection, and never sets `complete`.
      if (message.complete !== false) return
      if (reader.isEvicted) lingeringClose(message)
      else message.socket.destroySoon()
    })
  }

  close(): void {
    if (this.#message.complete) this.#bulkSockets.delete(this.#message.socket)
  }
}
