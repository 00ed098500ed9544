/** Writes events to a response. An output never queues events: its user writes only while `isWritable` is true. */
import type { OutgoingHttpHeaders, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { FastifyReply, onSendHookHandler } from 'fastify'
import { wantsEvents } from '../routes/event-stream-format.ts'
import type { Reply } from '../routes/request-reply-types.ts'

/** Events as bytes, which any number of outputs can share. */
export interface Frame {
  readonly bytes: Buffer
  /** The same bytes as one chunk of an HTTP/1.1 body. */
  readonly chunk: Buffer
}

export function frameOf(text: string): Frame {
  const length = Buffer.byteLength(text)
  const head = `${length.toString(16)}\r\n`
  // A buffer from Node's shared pool would keep the whole pool block alive for as long as the result does not change.
  const chunk = Buffer.allocUnsafeSlow(head.length + length + 2)
  chunk.write(`${head}${text}\r\n`)
  return { chunk, bytes: chunk.subarray(head.length, -2) }
}

export interface EventOutput {
  readonly isWritable: boolean
  write(frame: Frame, prefix?: Frame): void
  end(frame: Frame): void
}

/** Sends the head of the response. `onWritable` is called when the output can take the next frame. */
export function openOutput(reply: Reply, onWritable: () => void): EventOutput {
  if (reply.startChunked !== undefined) return new SocketOutput(reply.startChunked(), onWritable)
  const output = new ResponseOutput(onWritable)
  opening.set(reply, output)
  reply.send('')
  return output
}

const noBytes = Buffer.alloc(0)

/** The output of the fast path. A frame costs one system call and no copy. */
class SocketOutput implements EventOutput {
  readonly #socket: Socket
  readonly #onWritable: () => void

  constructor(socket: Socket, onWritable: () => void) {
    this.#socket = socket
    this.#onWritable = onWritable
  }

  get isWritable(): boolean {
    return this.#socket.writableLength === 0 && this.#socket.writable
  }

  write({ chunk }: Frame, prefix?: Frame): void {
    if (prefix !== undefined) {
      this.#socket.cork()
      this.#socket.write(prefix.chunk)
    }
    this.#socket.write(chunk)
    if (prefix !== undefined) this.#socket.uncork()
    // A socket emits 'drain' only after its buffer was full, so an empty write reports when the rest has been sent.
    if (this.#socket.writableLength > 0) this.#socket.write(noBytes, this.#onWritable)
  }

  end({ chunk }: Frame): void {
    this.#socket.write(Buffer.concat([chunk, Buffer.from('0\r\n\r\n')]))
    this.#socket.destroySoon()
  }
}

const opening = new WeakMap<Reply, ResponseOutput>()
/** The requests for a stream whose ordinary response has passed the `onSend` hooks. */
const answered = new WeakSet<Reply>()

/**
 * Returns true if a hook has responded, or has set a status with which no stream can start. The response then ends
 * without a result. Fastify calls the handler even while a hook's response is on its way, and does not reveal that. So
 * an empty response is sent in any case, and the later of two responses is dropped.
 */
export function endIfRefused(reply: FastifyReply): boolean {
  if (answered.has(reply)) return true
  if (reply.statusCode === 200) return false
  reply.send()
  return true
}

/**
 * The route's own `onSend` hook, which runs after the server's hooks have set their headers. It takes the response of a
 * live query away from Fastify. A piped stream would double the memory of a watcher, and the server's timeouts would cut it.
 */
export const takeOverResponse: onSendHookHandler = (request, reply, payload, done) => {
  if (!wantsEvents(request)) return done()
  if (answered.has(reply) && (payload === undefined || reply.raw.headersSent)) return
  const output = opening.get(reply)
  if (!opening.delete(reply) || reply.statusCode !== 200) {
    answered.add(reply)
    return done()
  }
  if (request.raw.httpVersionMajor === 1) request.raw.socket.setTimeout?.(0)
  // If a header is invalid, this call throws, and Fastify must still be able to respond.
  reply.raw.writeHead(200, reply.getHeaders() as OutgoingHttpHeaders)
  output?.attach(reply.hijack().raw)
}

/** The output for Fastify, over any version of HTTP. */
class ResponseOutput implements EventOutput {
  isWritable = false
  readonly #onWritable: () => void
  /** The response, or the calls that wait for it while the server's hooks run. */
  #target: ServerResponse | (() => void)[] = []

  constructor(onWritable: () => void) {
    this.#onWritable = onWritable
  }

  attach(response: ServerResponse): void {
    const waiting = this.#target as (() => void)[]
    this.#target = response.on('drain', this.#resume.bind(this))
    for (const call of waiting) call()
    if (this.isWritable) this.#onWritable()
  }

  write(frame: Frame, prefix?: Frame): void {
    if (prefix !== undefined) this.write(prefix)
    if (Array.isArray(this.#target)) this.#target.push(() => this.write(frame))
    else this.isWritable = !this.#target.writableEnded && this.#target.write(frame.bytes)
  }

  end(frame: Frame): void {
    if (Array.isArray(this.#target)) this.#target.push(() => this.end(frame))
    else if (!this.#target.writableEnded) this.#target.end(frame.bytes)
  }

  #resume(): void {
    this.isWritable = true
    this.#onWritable()
  }
}
