/**
 * Implements the client and the server side of HTTP over simulated connections. `fetchFrom` imitates the timeouts,
 * errors and connection handling of the `fetch` in Node.js. A connection is kept alive for a limited time, carries one
 * request at a time, and is closed when its request is aborted. Each message is sent as one line of JSON.
 */
import type { FastifyInstance } from 'fastify'
import type { Fetch, FetchInit } from '../../../dist/client/single-request.js'
import { type Process, errorText, world } from '../world.ts'
import { listenAt } from './modules.ts'
import { socketError } from './network.ts'
import { Socket } from './socket.ts'

/** The HTTP port of every simulated node. */
export const port = 8080
/** The connect timeout and the idle-connection timeout of the `fetch` in Node.js, in milliseconds. */
const connectMsMax = 10_000
const idleMsMax = 4_000

interface Response {
  readonly status: number
  readonly body: string
  readonly retryAfter: string | null
}

export function serveHttp(edge: Process, server: FastifyInstance): void {
  listenAt(edge, `${edge.host}:${port}`, (socket) => {
    // Ignore socket errors. The server continues to process a request after its connection has broken.
    socket.on('error', () => {})
    onLine(socket, (line) => {
      server.inject(JSON.parse(line), (error, response) => {
        if (response === undefined) return world.reportViolation('no-surprise', errorText(error))
        const { statusCode: status, body, headers } = response
        const reply: Response = { status, body, retryAfter: headers['retry-after']?.toString() ?? null }
        socket.write(`${JSON.stringify(reply)}\n`)
      })
    })
  })
}

function onLine(socket: Socket, listener: (line: string) => void): void {
  let pieces: Buffer[] = []
  socket.on('data', (chunk: Buffer) => {
    let from = 0
    for (let end = chunk.indexOf(10); end >= 0; end = chunk.indexOf(10, from)) {
      const line = Buffer.concat([...pieces, chunk.subarray(from, end)]).toString()
      pieces = []
      from = end + 1
      listener(line)
    }
    if (from < chunk.length) pieces.push(chunk.subarray(from))
  })
}

/** Creates a simulated `fetch`. Call both this function and the returned `fetch` in the client's simulated process. */
export function fetchFrom(): Fetch {
  const idle = new Map<string, HttpConnection[]>()
  return async (url, init) => {
    const { hostname, pathname, search } = new URL(url)
    const pool = idle.get(hostname) ?? []
    idle.set(hostname, pool)
    let connection = pool.pop()
    while (connection?.isOpen === false) connection = pool.pop()
    connection ??= new HttpConnection(hostname)
    const { status, body, retryAfter } = await connection.request(pathname + search, init)
    pool.push(connection)
    connection.startIdleTimer()
    return { status, headers: { get: (name) => (name === 'retry-after' ? retryAfter : null) }, body: null, text: async () => body }
  }
}

/** The client side of one HTTP connection. */
class HttpConnection {
  readonly #socket = new Socket()
  #resolve: ((response: Response) => void) | null = null
  #reject: ((error: Error) => void) | null = null
  #idleTimer: NodeJS.Timeout | undefined

  constructor(host: string) {
    const socket = this.#socket
    const connectTimer = setTimeout(() => this.#end(socketError('UND_ERR_CONNECT_TIMEOUT', 'connect')), connectMsMax)
    socket.on('connect', () => clearTimeout(connectTimer))
    socket.on('error', (error: Error) => this.#end(error))
    socket.on('close', () => this.#end(socketError('UND_ERR_SOCKET', 'other side closed')))
    onLine(socket, (line) => this.#resolve?.(JSON.parse(line) as Response))
    socket.connect({ host, port })
  }

  get isOpen(): boolean {
    return !this.#socket.destroyed
  }

  #end(error: Error): void {
    this.#socket.destroy()
    this.#reject?.(error)
  }

  async request(url: string, { method, headers, body, signal }: FetchInit): Promise<Response> {
    clearTimeout(this.#idleTimer)
    const onAbort = (): void => this.#end(signal?.reason as Error)
    signal?.addEventListener('abort', onAbort)
    try {
      return await new Promise<Response>((resolve, reject) => {
        this.#resolve = resolve
        this.#reject = (cause) => reject(new TypeError('fetch failed', { cause }))
        if (signal?.aborted === true) onAbort()
        else this.#socket.write(`${JSON.stringify({ method, url, headers, ...(body === null ? {} : { payload: body }) })}\n`)
      })
    } finally {
      signal?.removeEventListener('abort', onAbort)
      this.#resolve = this.#reject = null
    }
  }

  startIdleTimer(): void {
    this.#idleTimer = setTimeout(() => this.#socket.destroy(), idleMsMax)
  }
}
