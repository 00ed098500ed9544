/** A TCP client that writes arbitrary bytes, to test requests that a well-behaved HTTP client would never send. */
import { connect, type Socket } from 'node:net'
import { afterTest } from '../support/apps.ts'
import { withDeadline } from '../support/deadline.ts'

export class RawClient {
  readonly socket: Socket
  readonly closed: Promise<void>
  received = ''
  #wake: (() => void) | undefined

  constructor(socket: Socket) {
    this.socket = socket
    socket.setEncoding('utf8')
    socket.on('data', (text) => {
      this.received += String(text)
      this.#wake?.()
    })
    socket.on('error', () => {})
    this.closed = new Promise((resolve) => {
      socket.on('close', () => {
        this.#wake?.()
        resolve()
      })
    })
  }

  send(text: string): void {
    this.socket.write(text)
  }

  /** Resolves when the received text matches `pattern`. Rejects if the connection closes first. */
  async until(pattern: RegExp): Promise<string> {
    while (!pattern.test(this.received)) {
      if (this.socket.destroyed) throw new Error(`The connection ended before ${pattern}; received: ${JSON.stringify(this.received)}`)
      const woken = Promise.withResolvers<void>()
      this.#wake = woken.resolve
      await withDeadline(
        woken,
        () => `the server has sent no more, and ${pattern} does not match ${JSON.stringify(this.received.slice(-500))}`,
      )
    }
    return this.received
  }
}

export function rawClient(url: string): Promise<RawClient> {
  const { hostname, port } = new URL(url)
  return new Promise((resolve, reject) => {
    const socket = connect({ host: hostname, port: Number(port), allowHalfOpen: true }, () => resolve(new RawClient(socket)))
    socket.once('error', reject)
    afterTest(async () => void socket.destroy())
  })
}

/** Returns the request line and the headers of a POST request. The caller sends the body. */
export function postHead(path: string, headers: Readonly<Record<string, string>>): string {
  return `POST ${path} HTTP/1.1\r\nhost: localhost\r\n${Object.entries(headers)
    .map(([name, value]) => `${name}: ${value}\r\n`)
    .join('')}\r\n`
}

/** Encodes `text` as one chunk of a body in chunked transfer coding. */
export function chunk(text: string): string {
  return `${Buffer.byteLength(text).toString(16)}\r\n${text}\r\n`
}
