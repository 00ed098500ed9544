/** The body of a bulk request: one that still arrives, or one that came whole with its head. */
import type { IncomingMessage } from 'node:http'
import type { Socket } from 'node:net'
import type { Readable } from 'node:stream'
import type { Reply } from '../routes/request-reply.ts'
import { lingeringClose } from '../server/lingering-close.ts'

export const ndjsonMediaType = 'application/x-ndjson'

interface BulkBodyReader {
  /** There are more bytes, or none will come. */
  wake(): void
  /** Its place went to another tenant, through no fault of its client. */
  readonly isEvicted: boolean
}

export abstract class BulkBody {
  /** The next bytes; null when there are none now. */
  abstract read(): Buffer | null
  /** 'read' once all bytes were given; 'broken' when the client went before that. */
  abstract readonly state: 'open' | 'read' | 'broken'
  open(_reader: BulkBodyReader, _reply: Reply): void {}
  /** Nobody reads it any more. */
  close(): void {}
}

export class StreamingBulkBody extends BulkBody {
  readonly #stream: Readable
  readonly #message: IncomingMessage
  readonly #bulkSockets: WeakSet<Socket>

  /** `stream` is the message itself, unless a hook has put another one in its place. */
  constructor(stream: Readable, message: IncomingMessage, bulkSockets: WeakSet<Socket>) {
    super()
    this.#stream = stream
    this.#message = message
    this.#bulkSockets = bulkSockets
  }

  read(): Buffer | null {
    return this.#stream.read() as Buffer | null
  }

  get state(): BulkBody['state'] {
    return this.#stream.readableEnded ? 'read' : this.#stream.destroyed ? 'broken' : 'open'
  }

  override open(reader: BulkBodyReader, reply: Reply): void {
    const message = this.#message
    this.#bulkSockets.add(message.socket)
    for (const event of ['readable', 'end', 'close', 'error']) this.#stream.on(event, () => reader.wake())
    reply.raw?.once('finish', () => {
      // The answer is complete and the request is not: nobody will read the rest of it.
      // One that was made by `inject` has no connection, and never calls itself complete.
      if (message.complete !== false) return
      if (reader.isEvicted) lingeringClose(message)
      else message.socket.destroySoon()
    })
  }

  override close(): void {
    if (this.#message.complete) this.#bulkSockets.delete(this.#message.socket)
  }
}

export class BufferedBulkBody extends BulkBody {
  state: BulkBody['state'] = 'open'
  readonly #bytes: Buffer
  readonly #socket: Socket

  constructor(bytes: Buffer, socket: Socket) {
    super()
    this.#bytes = bytes
    this.#socket = socket
  }

  read(): Buffer | null {
    if (this.state !== 'open') return null
    this.state = this.#socket.destroyed ? 'broken' : 'read'
    return this.#bytes
  }
}
