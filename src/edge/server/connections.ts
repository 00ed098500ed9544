/**
 * Tracks a server's connections and closes them during shutdown. No connection is closed before its response has been
 * sent, unless Headrace created the server and the shutdown timeout has expired.
 */
import type { Server } from 'node:http'
import type { Socket } from 'node:net'
import { Server as TlsServer } from 'node:tls'
import { Lifetime } from '../../std/async/lifetime.ts'

const sweepMs = 25
/** How long a client may take to read a complete response during shutdown. */
const unreadMsMax = 2_000

export class Connections {
  readonly #server: Server
  readonly #sockets = new Set<Socket>()
  /** For each socket, the time when it was first seen with unsent response data, on the monotonic clock. */
  readonly #sendingSince = new WeakMap<Socket, number>()
  readonly #lifetime = new Lifetime()

  constructor(server: Server) {
    this.#server = server
    server.on('connection', (socket: Socket) => {
      this.#sockets.add(socket)
      socket.on('close', () => this.#sockets.delete(socket))
    })
    server.once('close', () => this.#lifetime.end())
    // Node's `close()` calls `closeIdleConnections`, which treats a connection as idle even if its response is still in the write
    // buffer. Override the method so that it waits for such responses.
    const closeIdle = server.closeIdleConnections.bind(server)
    server.closeIdleConnections = () => {
      if (!this.#isSending()) closeIdle()
    }
  }

  /**
   * Closes idle connections, which would stay until their keep-alive timeout, and unused ones, which Node does not
   * count as idle.
   */
  startSweeping(): void {
    this.#lifetime.every(sweepMs, 'busy', () => {
      this.#server.closeIdleConnections()
      for (const socket of this.#sockets) if (socket.bytesRead === 0) socket.destroy()
    })
  }

  /** Destroys all connections and stops listening. A hanging hook may have prevented Fastify from closing the listener. */
  destroyAll(): void {
    this.#lifetime.end()
    if (this.#server.listening) this.#server.close()
    for (const socket of this.#sockets) socket.destroy()
  }

  #isSending(): boolean {
    const now = performance.now()
    let isSending = false
    for (const socket of this.#sockets) {
      if (socket.writableLength === 0) {
        this.#sendingSince.delete(socket)
        continue
      }
      const since = this.#sendingSince.getOrInsert(socket, now)
      isSending ||= now - since < unreadMsMax
    }
    return isSending
  }
}

/**
 * Returns a function to call before the user's own server is closed. That function keeps closing idle connections
 * during the shutdown. Node closes idle connections only once, and waits for the keep-alive timeout of any connection
 * that becomes idle later.
 */
export function createIdleSweeper(server: Server, lifetime: Lifetime): () => void {
  // An HTTP/2 server has sessions instead of idle connections, and Fastify closes those sessions.
  if (typeof server.closeIdleConnections !== 'function') return () => {}
  const sockets = new Set<Socket>()
  server.on(server instanceof TlsServer ? 'secureConnection' : 'connection', (socket: Socket) => {
    sockets.add(socket)
    socket.on('close', () => sockets.delete(socket))
  })
  const sweep = (): void => {
    if (server.listening) return
    // For Node.js, a connection is idle even if its response is still in the write buffer, but not if it never sent a byte.
    if ([...sockets].every(({ writableLength }) => writableLength === 0)) server.closeIdleConnections()
    for (const socket of sockets) if (socket.bytesRead === 0) socket.destroy()
  }
  let isSweeping = false
  return () => {
    // Some versions of Fastify call a `preClose` hook once for each nested plugin.
    if (!server.listening || isSweeping) return
    isSweeping = true
    lifetime.every(sweepMs, 'idle', sweep)
    // With keep-alive, the sweep would never catch a client that sends its next request immediately.
    server.prependListener('request', (_request, response) => {
      if (!server.listening) response.shouldKeepAlive = false
    })
  }
}
