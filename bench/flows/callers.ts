/**
 * A minimal HTTP client that sends commands. wrk cannot coordinate its requests with a flood or with a service, and
 * Node's own clients would take much of the CPU that the measured servers need.
 */
import { randomUUID } from 'node:crypto'
import { connect, type Socket } from 'node:net'

const responseMsMax = 60_000

export class Callers {
  readonly #url: URL
  readonly #sockets: Socket[] = []
  readonly #idle: Socket[] = []
  readonly #waiting = new Map<Socket, PromiseSettlers>()

  constructor(url: string) {
    this.#url = new URL(url)
  }

  /** Sends a command with a new id on an idle connection, or else on a new one. Rejects unless the command was committed. */
  send(command: string, input: unknown): Promise<void> {
    let socket = this.#idle.pop()
    while (socket?.writable === false) socket = this.#idle.pop()
    socket ??= this.#connect()
    const body = JSON.stringify(input)
    socket.write(
      `POST /commands/${command} HTTP/1.1\r\nHost: ${this.#url.host}\r\nContent-Type: application/json\r\n` +
        `Idempotency-Key: ${randomUUID()}\r\nContent-Length: ${Buffer.byteLength(body)}\r\n\r\n${body}`,
    )
    return new Promise((resolve, reject) => this.#waiting.set(socket, { resolve, reject }))
  }

  #connect(): Socket {
    const socket = connect({ host: this.#url.hostname, port: Number(this.#url.port), noDelay: true })
    this.#sockets.push(socket)
    let response = ''
    socket.setEncoding('latin1').setTimeout(responseMsMax, () => socket.destroy(new Error('The server did not respond.')))
    socket.on('error', (error) => this.#waiting.get(socket)?.reject(error))
    socket.on('close', () => this.#waiting.get(socket)?.reject(new Error('The connection was closed before the response.')))
    socket.on('data', (chunk: string) => {
      response += chunk
      if (!isComplete(response)) return
      const { resolve, reject } = this.#waiting.get(socket) as PromiseSettlers
      if (response.startsWith('HTTP/1.1 200') && response.includes('"status":"committed"')) resolve()
      else reject(new Error(`A command was not committed:\n${response}`))
      response = ''
      this.#waiting.delete(socket)
      this.#idle.push(socket)
    })
    return socket
  }

  close(): void {
    for (const socket of this.#sockets) socket.destroy()
  }
}

interface PromiseSettlers {
  readonly resolve: () => void
  readonly reject: (error: Error) => void
}

function isComplete(response: string): boolean {
  const headerEnd = response.indexOf('\r\n\r\n')
  return headerEnd >= 0 && response.length >= headerEnd + 4 + Number(/content-length: (\d+)/i.exec(response)?.[1] ?? 0)
}
