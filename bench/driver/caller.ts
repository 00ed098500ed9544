/**
 * A *caller* is one connection with one command in flight, for loads that wrk cannot produce. It uses a raw socket, because
 * Node's HTTP clients would take much of the CPU that the measured server needs.
 */
import { randomUUID } from 'node:crypto'
import { connect, type Socket } from 'node:net'
import type { Context } from '../harness.ts'
import type { Target } from '../servers/processes.ts'
import type { OrderInput } from '../shop/input.ts'

/** A command is `refused` if it gets 429 or 503, or if its connection closes without a response. */
export type Reply = 'committed' | 'rejected' | 'refused'

/** Connections come from several loopback addresses, because the kernel finds a free port slowly when one address has thousands. */
const sourceAddresses = 50
const readBuffer = Buffer.allocUnsafe(65_536)
const runId = randomUUID().slice(0, 8)
let connections = 0
let commands = 0

/** Creates callers that connect with their first command, and leave when the context ends. */
export function openCallers(context: Context, target: Target, count: number): Caller[] {
  const port = Number(new URL(target.url).port)
  const callers = Array.from({ length: count }, () => new Caller(target, port))
  context.defer(() => {
    for (const caller of callers) caller.leave()
  })
  return callers
}

export class Caller {
  readonly #target: Target
  readonly #port: number
  #socket: Socket | null = null
  #received = ''
  #pending: PromiseWithResolvers<Reply> | null = null

  constructor(target: Target, port: number) {
    this.#target = target
    this.#port = port
  }

  /** Sends an order, and counts it in the store if it commits. `onSent` is called when the order has been written to the socket. */
  async order(input: OrderInput, onSent?: () => void): Promise<Reply> {
    const reply = await this.#send('order.buy', input, onSent)
    if (reply === 'committed') this.#target.store.acknowledged += 1
    return reply
  }

  /** Sends another command, and rejects unless it commits. */
  async commit(command: string, input: unknown): Promise<void> {
    const reply = await this.#send(command, input)
    if (reply !== 'committed') throw new Error(`${command} was ${reply}.`)
  }

  /** Resets the connection, so that its port is free at once. */
  leave(): void {
    this.#socket?.resetAndDestroy()
    this.#socket = null
  }

  #send(command: string, input: unknown, onSent?: () => void): Promise<Reply> {
    const body = JSON.stringify(input)
    const headers = `Content-Type: application/json\r\nIdempotency-Key: ${runId}-${++commands}\r\nContent-Length: ${body.length}`
    const write = (): void => {
      this.#socket?.write(`POST /commands/${command} HTTP/1.1\r\nHost: localhost\r\n${headers}\r\n\r\n${body}`, 'latin1')
      onSent?.()
    }
    this.#pending = Promise.withResolvers()
    if (this.#socket === null) this.#connect().once('connect', write)
    else write()
    return this.#pending.promise
  }

  #connect(): Socket {
    const socket = connect({
      host: '127.0.0.1',
      port: this.#port,
      localAddress: `127.0.1.${1 + (connections++ % sourceAddresses)}`,
      noDelay: true,
      onread: { buffer: readBuffer, callback: (bytes) => this.#read(readBuffer.toString('latin1', 0, bytes)) },
    })
    socket.on('error', (error: NodeJS.ErrnoException) => {
      if (error.code === 'EMFILE') this.#pending?.reject(new Error('This benchmark needs `ulimit -n` to be at least 20000.'))
    })
    socket.on('close', () => {
      if (this.#socket !== socket) return
      this.#socket = null
      this.#received = ''
      this.#pending?.resolve('refused')
    })
    this.#socket = socket
    return socket
  }

  #read(chunk: string): true {
    const response = this.#received + chunk
    const head = response.slice(0, response.indexOf('\r\n\r\n') + 4)
    const isComplete = response.length >= head.length + Number(/content-length: (\d+)/i.exec(head)?.[1])
    this.#received = isComplete ? '' : response
    if (!isComplete) return true
    if (/connection: close/i.test(head)) this.leave()
    const status = response.slice(9, 12)
    if (status === '503' || status === '429') this.#pending?.resolve('refused')
    else if (response.includes('"status":"committed"')) this.#pending?.resolve('committed')
    else if (response.includes('"status":"rejected"')) this.#pending?.resolve('rejected')
    else this.#pending?.reject(new Error(`A command got an unexpected response: ${response}`))
    return true
  }
}
