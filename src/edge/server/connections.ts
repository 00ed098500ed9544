/** The connections of a server, and how they end when it closes: none before its answer has left, unless the time of a server of our own is up. */
import type { Server } from 'node:http'
import type { Socket } from 'node:net'
import { Server as TlsServer } from 'node:tls'
import { Lifetime } from '../../std/async/lifetime.ts'

/** How often connections that came to rest are closed while the server closes, in milliseconds. */
const sweepMs = 25
/** How long a client then has to read an answer that is complete, in milliseconds. */
const unreadMsMax = 2_000

export class Connections {
  /** Has resting connections that Node does not know. */
  fastPath: { closeIdle(): void } | null = null
  readonly #server: Server
  readonly #sockets = new Set<Socket>()
  /** When each was first seen with an answer that has not left, on the monotonic clock. */
  readonly #sendingSince = new WeakMap<Socket, number>()
  readonly #lifetime = new Lifetime()

  constructor(server: Server) {
    this.#server = server
    server.on('connection', (socket: Socket) => {
      this.#sockets.add(socket)
      socket.on('close', () => this.#sockets.delete(socket))
    })
    server.once('close', () => this.#lifetime.end())
    // Node calls it in `close()`, and takes a connection for idle whose answer is written and has not left yet.
    const closeIdle = server.closeIdleConnections.bind(server)
    server.closeIdleConnections = () => {
      if (this.#isSending()) return
      closeIdle()
      this.fastPath?.closeIdle()
    }
  }

  /**
   * From now on closes those that come to rest, which would stay for their keep-alive
   * time, and those that never said a word, which Node does not count as idle.
   */
  startSweeping(): void {
    this.#lifetime.every(sweepMs, 'busy', () => {
      this.#server.closeIdleConnections()
      for (const socket of this.#sockets) if (socket.bytesRead === 0) socket.destroy()
    })
  }

  /** Cuts all, and takes no more: a hook that hangs may have kept Fastify from closing the listener. */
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
      const since = this.#sendingSince.get(socket) ?? now
      this.#sendingSince.set(socket, since)
      isSending ||= now - since < unreadMsMax
    }
    return isSending
  }
}

/**
 * For the server of a user: returns what to call before it closes. Node closes idle
 * connections once, and waits the keep-alive time for those that come to rest later.
 */
export function createIdleSweeper(server: Server, lifetime: Lifetime): () => void {
  // A server of HTTP/2 has sessions, which Fastify closes.
  if (typeof server.closeIdleConnections !== 'function') return () => {}
  const sockets = new Set<Socket>()
  server.on(server instanceof TlsServer ? 'secureConnection' : 'connection', (socket: Socket) => {
    sockets.add(socket)
    socket.on('close', () => sockets.delete(socket))
  })
  const sweep = (): void => {
    if (server.listening) return
    // Node takes a connection for idle whose answer is written and has not left yet, and not one that never said a word.
    if ([...sockets].every(({ writableLength }) => writableLength === 0)) server.closeIdleConnections()
    for (const socket of sockets) if (socket.bytesRead === 0) socket.destroy()
  }
  return () => {
    if (!server.listening) return
    lifetime.every(sweepMs, 'idle', sweep)
    // A client that asks again at once never rests when the sweep looks.
    server.prependListener('request', (_request, response) => {
      if (!server.listening) response.shouldKeepAlive = false
    })
  }
}
