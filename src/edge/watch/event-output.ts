/** Writes events to a response. An output never queues events: its user writes only while `isWritable` is true. */
import { type OutgoingHttpHeaders, ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import type { FastifyReply, onSendHookHandler } from 'fastify'
import { wantsEvents } from '../routes/event-stream-format.ts'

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

/** Sends the head of the response. `onWritable` is called when the output can take the next frame. */
export function openOutput(reply: FastifyReply, onWritable: () => void): EventOutput {
  const output = new EventOutput(onWritable)
  opening.set(reply, output)
  reply.send('')
  return output
}

const opening = new WeakMap<FastifyReply, EventOutput>()
/** The requests for a stream whose ordinary response has passed the `onSend` hooks. */
const answered = new WeakSet<FastifyReply>()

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
  if (!wantsEvents(request.raw)) return done()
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

/**
 * Returns the socket if chunks can be written straight to it. The response may instead use HTTP/1.0 or HTTP/2, wait behind
 * another response, or have a `write` that a middleware has replaced.
 */
function socketForChunks(response: ServerResponse): Socket | null {
  return response.chunkedEncoding && response.write === ServerResponse.prototype.write ? response.socket : null
}

export class EventOutput {
  isWritable = false
  readonly #onWritable: () => void
  /** The response, or the calls that wait for it while the server's hooks run. */
  #target: ServerResponse | (() => void)[] = []
  /** A shared chunk costs one write to this socket. The response would frame it again for each watcher, in four writes. */
  #socket: Socket | null = null

  constructor(onWritable: () => void) {
    this.#onWritable = onWritable
  }

  attach(response: ServerResponse): void {
    const waiting = this.#target as (() => void)[]
    const socket = socketForChunks(response)
    const drained: NodeJS.EventEmitter = socket ?? response
    drained.on('drain', this.#resume.bind(this))
    this.#target = response
    this.#socket = socket
    if (socket !== null) {
      // The head and the first chunks share one system call.
      socket.cork()
      process.nextTick(() => socket.uncork())
      response.flushHeaders()
    }
    for (const call of waiting) call()
    if (this.isWritable) this.#onWritable()
  }

  write(frame: Frame, prefix?: Frame): void {
    if (prefix !== undefined) {
      this.#socket?.cork()
      this.write(prefix)
      this.write(frame)
      this.#socket?.uncork()
    } else if (Array.isArray(this.#target)) this.#target.push(() => this.write(frame))
    else this.isWritable = !this.#target.writableEnded && this.#send(this.#target, frame)
  }

  /** Returns false if the next frame must wait for 'drain'. */
  #send(response: ServerResponse, frame: Frame): boolean {
    if (this.#socket === null) return response.write(frame.bytes)
    return this.#socket.writable && this.#socket.write(frame.chunk)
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
