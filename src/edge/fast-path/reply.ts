/** A reply on the fast path. It writes the same bytes as Fastify and Node would, joined into one string. */
import { STATUS_CODES } from 'node:http'
import type { Socket } from 'node:net'
import { Readable } from 'node:stream'
import type { Reply, Request } from '../routes/request-reply-types.ts'
import { handleAllErrors } from '../routes/routes.ts'
import type { FastPathConnection } from './connection.ts'

export class FastPathReply implements Reply {
  readonly request: Request
  readonly #connection: FastPathConnection
  readonly #keepAliveHeaders: string
  #status = 200
  #headerLines = ''
  #closesConnection = false

  /** `keepAliveHeaders` contains the header lines for a response that leaves the connection open. */
  constructor(request: Request, connection: FastPathConnection, keepAliveHeaders: string) {
    this.request = request
    this.#connection = connection
    this.#keepAliveHeaders = keepAliveHeaders
  }

  code(status: number): this {
    this.#status = status
    return this
  }

  header(name: string, value: string): this {
    if (name === 'connection') this.#closesConnection = value === 'close'
    this.#headerLines += `${name}: ${value}\r\n`
    return this
  }

  send(payload: string | Readable | Error): this {
    if (typeof payload === 'string') {
      this.#headerLines += `content-length: ${Buffer.byteLength(payload)}\r\n`
      this.#connection.write(`${this.#head()}\r\n${payload}`)
      this.#connection.endResponse(this.#closesConnection)
    } else if (payload instanceof Readable) this.#stream(payload)
    else handleAllErrors(payload, this.request, this)
    return this
  }

  startChunked(): Socket {
    const { socket } = this.#connection
    // The head and the first chunks share one system call.
    socket.cork()
    process.nextTick(() => socket.uncork())
    this.#connection.write(`${this.#head()}Transfer-Encoding: chunked\r\n\r\n`)
    return this.#connection.release()
  }

  #head(): string {
    return `HTTP/1.1 ${this.#status} ${STATUS_CODES[this.#status]}\r\n${this.#headerLines}${dateHeader()}${this.#closesConnection ? '' : this.#keepAliveHeaders}`
  }

  #stream(source: Readable): void {
    const connection = this.#connection
    const { socket } = connection
    let hasBegun = false
    const resume = (): void => void source.resume()
    const destroy = (): void => void source.destroy()
    if (source.destroyed || socket.destroyed) {
      source.destroy()
      socket.destroy()
      return
    }
    socket.on('drain', resume).on('close', destroy)
    source.on('data', (chunk: Buffer) => {
      const head = hasBegun ? '' : `${this.#head()}Transfer-Encoding: chunked\r\n\r\n`
      hasBegun = true
      // The end of the response usually follows in the same event loop turn. Sending the chunk and the end in one write saves about 10%.
      if (socket.writableCorked === 0) {
        socket.cork()
        setImmediate(() => socket.uncork())
      }
      if (!connection.write(`${head}${chunk.length.toString(16)}\r\n${chunk}\r\n`)) source.pause()
    })
    source.on('close', () => {
      socket.off('drain', resume).off('close', destroy)
      if (!source.readableEnded) return void socket.destroy()
      connection.write(hasBegun ? '0\r\n\r\n' : `${this.#head()}Content-Length: 0\r\n\r\n`)
      socket.uncork()
      connection.endResponse(this.#closesConnection)
    })
  }
}

let date = { second: 0, field: '' }

function dateHeader(): string {
  const second = Math.floor(Date.now() / 1_000)
  if (second !== date.second) date = { second, field: `Date: ${new Date(second * 1_000).toUTCString()}\r\n` }
  return date.field
}
