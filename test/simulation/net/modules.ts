/** Simulated versions of `node:net` and `node:tls`. They implement only the parts that Headrace and its dependencies use. */
import { EventEmitter } from 'node:events'
import { isIP, isIPv4, isIPv6 } from 'node:net'
import { type Process, currentProcess, errorText, world } from '../world.ts'
import { type Listener, network, type Endpoint } from './network.ts'
import { Socket } from './socket.ts'

interface ServerOptions {
  readonly pskCallback?: (socket: Socket, identity: string) => Buffer | null | undefined
}

export function listenAt(process: Process, name: string, accept: (socket: Socket) => void): Listener {
  const listener: Listener = { process, accept: (side: Endpoint) => accept(side as Socket) }
  network.listeners.set(name, listener)
  return listener
}

class Server extends EventEmitter {
  readonly #options: ServerOptions
  readonly #accept: (socket: Socket) => void
  #listener: Listener | null = null
  #name = ''
  #port: number | string = 0

  constructor(options: ServerOptions, accept: (socket: Socket) => void) {
    super()
    this.#options = options
    this.#accept = accept
  }

  listen(at: { readonly path?: string; readonly port?: number; readonly host?: string }, done: () => void): this {
    const process = currentProcess()
    this.#port = at.path ?? (at.port || network.freePort())
    this.#name = at.path ?? `${at.host ?? process.host}:${this.#port}`
    this.#listener = listenAt(process, this.#name, (socket) => this.#handshake(socket))
    world.schedule(0, process, done)
    return this
  }

  #handshake(socket: Socket): void {
    const { pskCallback } = this.#options
    if (pskCallback !== undefined) {
      let secret: Buffer | null | undefined
      try {
        secret = pskCallback(socket, socket.identity)
      } catch (error) {
        // If `pskCallback` throws, Node.js releases since January 2026 close the connection. Earlier releases terminate the process.
        world.log(`${socket.process.name} threw in pskCallback: ${errorText(error).slice(0, 80)}`)
      }
      if (!secret || socket.secret === undefined || Buffer.compare(socket.secret, secret) !== 0) {
        socket.destroy()
        return
      }
    }
    this.#accept(socket)
  }

  address(): { readonly port: number | string } {
    return { port: this.#port }
  }

  close(done?: () => void): this {
    if (network.listeners.get(this.#name) === this.#listener) network.listeners.delete(this.#name)
    if (done !== undefined) world.schedule(0, currentProcess(), done)
    return this
  }
}

const connect = (
  at: number | string | { readonly port?: number; readonly host?: string; readonly path?: string },
  host?: unknown,
): Socket => new Socket().connect(typeof at === 'string' ? { path: at } : at, typeof host === 'string' ? host : undefined)

export const netModule = {
  Socket,
  connect,
  createConnection: connect,
  createServer: (options: ServerOptions | ((socket: Socket) => void), accept: (socket: Socket) => void) =>
    typeof options === 'function' ? new Server({}, options) : new Server(options, accept),
  isIP,
  isIPv4,
  isIPv6,
}

export const tlsModule = {
  connect: (options: {
    readonly host: string
    readonly port: number
    readonly pskCallback?: () => { readonly psk: Buffer; readonly identity: string } | null
  }) => {
    const socket = new Socket()
    const credentials = options.pskCallback?.()
    socket.secret = credentials?.psk
    socket.identity = credentials?.identity ?? ''
    socket.once('connect', () => socket.emit('secureConnect'))
    return socket.connect({ host: options.host, port: options.port })
  },
  createServer: (options: ServerOptions, accept: (socket: Socket) => void) => new Server(options, accept),
}
