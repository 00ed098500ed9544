/**
 * The message framing and the status codes of gRPC, for the etcd and RocketMQ connections.
 * https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md
 */
import type { IncomingHttpHeaders } from 'node:http2'
import { unescape as percentDecode } from 'node:querystring'

/** Each gRPC message is preceded by a one-byte compression flag and a four-byte length. */
const prefixBytes = 5

export const grpcHeaders = { ':method': 'POST', 'content-type': 'application/grpc', 'te': 'trailers' } as const

export const grpcStatus = { ok: 0, cancelled: 1, unknown: 2, invalidArgument: 3, deadlineExceeded: 4, unavailable: 14 } as const

export function readStatus(headers: IncomingHttpHeaders): { readonly code: number; readonly message: string } | null {
  const { 'grpc-status': code, 'grpc-message': message = '' } = headers
  return code === undefined ? null : { code: Number(code), message: percentDecode(String(message)) }
}

export function frame(message: Uint8Array): Buffer {
  const prefix = Buffer.alloc(prefixBytes)
  prefix.writeUInt32BE(message.length, 1)
  return Buffer.concat([prefix, message])
}

/** Splits the chunks of one stream into messages. */
export class FrameDecoder {
  readonly #messageBytesMax: number
  readonly #invalid: (reason: string) => Error
  #chunks: Buffer[] = []
  #bytes = 0
  /** Chunks are joined only when this many bytes have arrived, so that a long message is not copied for each chunk. */
  #neededBytes = prefixBytes

  /** `invalid` creates the error that `read` throws for a frame that is compressed or too long. */
  constructor(messageBytesMax: number, invalid: (reason: string) => Error) {
    this.#messageBytesMax = messageBytesMax
    this.#invalid = invalid
  }

  /** True if the chunks so far end in the middle of a frame. */
  get isPartial(): boolean {
    return this.#bytes > 0
  }

  /** Returns the messages that this chunk completes. */
  read(chunk: Buffer): Buffer[] {
    this.#chunks.push(chunk)
    this.#bytes += chunk.length
    if (this.#bytes < this.#neededBytes) return []
    const messages: Buffer[] = []
    let rest = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks)
    for (;;) {
      this.#neededBytes = prefixBytes + (rest.length < prefixBytes ? 0 : this.#messageLength(rest))
      if (rest.length < this.#neededBytes) break
      messages.push(rest.subarray(prefixBytes, this.#neededBytes))
      rest = rest.subarray(this.#neededBytes)
    }
    this.#chunks = rest.length === 0 ? [] : [rest]
    this.#bytes = rest.length
    return messages
  }

  #messageLength(prefix: Buffer): number {
    if (prefix[0] !== 0) throw this.#invalid('a frame is compressed, or is not a gRPC frame')
    const length = prefix.readUInt32BE(1)
    if (length > this.#messageBytesMax) throw this.#invalid(`a message has more than ${this.#messageBytesMax} bytes`)
    return length
  }
}
