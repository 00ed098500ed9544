/** A buyer is one connection with one order in flight. It uses a raw socket, because it shares the CPU with the measured server. */
import { randomUUID } from 'node:crypto'
import { connect, type Socket } from 'node:net'

/** The server that buyers order from. */
export interface Checkout {
  readonly port: number
  readonly route: string
  /** The number of orders that the server has acknowledged as committed. */
  acknowledged: number
}

export interface Order {
  readonly sku: string
  readonly quantity?: number
  /** Only an app with logins needs a tenant. */
  readonly tenant?: string
}

/** An order is `refused` if it gets 429 or 503, or if its connection closes without a response. */
export type Reply = 'committed' | 'sold-out' | 'refused'

const wallets = 100_000
/** Connections come from several loopback addresses, because the kernel finds a free port slowly when one address has thousands. */
const sourceAddresses = 50
const readBuffer = Buffer.allocUnsafe(65_536)
const runId = randomUUID().slice(0, 8)
let connections = 0
let orders = 0

export class Buyer {
  readonly #checkout: Checkout
  #socket: Socket | null = null
  #received = ''
  #pending: { resolve(reply: Reply): void; reject(error: Error): void } | null = null

  constructor(checkout: Checkout) {
    this.#checkout = checkout
  }

  /** Connects if necessary, and sends an order with a new id. `onSent` is called when the order has been written to the socket. */
  order({ sku, quantity = 1, tenant }: Order, onSent?: () => void): Promise<Reply> {
    const body = `{"sku":"${sku}","buyer":"b${1 + (++orders % wallets)}","quantity":${quantity}}`
    const login = tenant === undefined ? '' : `Authorization: Bearer tenant-${tenant}\r\n`
    const request = `POST ${this.#checkout.route} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n${login}Idempotency-Key: ${runId}-${orders}\r\nContent-Length: ${body.length}\r\n\r\n${body}`
    const send = (): void => {
      this.#socket?.write(request, 'latin1')
      onSent?.()
    }
    return new Promise((resolve, reject) => {
      this.#pending = { resolve, reject }
      if (this.#socket === null) this.#connect().once('connect', send)
      else send()
    })
  }

  /** Resets the connection, so that its port is free at once. */
  leave(): void {
    this.#socket?.resetAndDestroy()
    this.#socket = null
  }

  #connect(): Socket {
    const socket = connect({
      host: '127.0.0.1',
      port: this.#checkout.port,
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
    else if (response.includes('"status":"committed"')) {
      this.#checkout.acknowledged += 1
      this.#pending?.resolve('committed')
    } else if (response.includes('"sold-out"')) this.#pending?.resolve('sold-out')
    else this.#pending?.reject(new Error(`An order got an unexpected response: ${response}`))
    return true
  }
}
