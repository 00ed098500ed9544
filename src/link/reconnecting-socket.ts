/** Maintains an edge's connection to the owner. Whenever the connection closes, a new connection is opened. */
import { randomInt } from 'node:crypto'
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'
import { type Frame, FrameReader, FrameWriter } from './frames.ts'
import { linkVersion, toOwner } from './protocol.ts'

const reconnectMs = 10
/**
 * The delay grows by 10% each time a peer accepts the connection but does not complete the handshake. Such a peer may
 * be about to become the owner, or may never complete it.
 */
const reconnectMsMax = 250
const pingEveryMs = 200
const silentMsMax = 5_000

export interface ReconnectingSocketDependencies {
  /** Returns null while the owner's address is unknown. */
  readonly connect: () => Socket | null
  /** Reads one message from the frame. If this callback throws, the connection is closed. */
  readonly onMessage: (frame: Frame, socket: Socket) => void
  /** Returns false if no call is waiting, so that no ping was sent and no reply is expected. */
  readonly sendPing: () => boolean
  readonly onClose: () => void
}

export class ReconnectingSocket {
  readonly #dependencies: ReconnectingSocketDependencies
  readonly #lifetime = new Lifetime()
  /** The client id of this edge. It stays the same across reconnects. */
  readonly #id = randomInt(2 ** 32)
  #socket: Socket | null = null
  /** The number of consecutive connections that the peer accepted without completing the handshake. */
  #failedHandshakes = 0

  constructor(dependencies: ReconnectingSocketDependencies) {
    this.#dependencies = dependencies
  }

  open(): void {
    const { connect, onMessage, sendPing, onClose } = this.#dependencies
    const socket = connect()
    if (socket === null) {
      this.#openLater(false)
      return
    }
    const reader = new FrameReader()
    let isAccepted = false
    this.#socket = socket
    socket.on('data', (chunk: Buffer) => {
      try {
        for (const frame of reader.read(chunk)) while (!frame.ended) onMessage(frame, socket)
      } catch {
        // The peer sent invalid data, so it is not a compatible owner.
        socket.destroy()
      }
    })
    socket.on('connect', () => {
      isAccepted = true
      this.#failedHandshakes += 1
      const hello = new FrameWriter()
      hello.begin(toOwner.hello)
      hello.number(linkVersion)
      hello.number(this.#id)
      socket.write(hello.take())
    })
    socket.on('error', () => {})
    socket.on('close', () => {
      onClose()
      this.#openLater(isAccepted)
    })
    startKeepalive(socket, sendPing)
  }

  markHandshakeDone(): void {
    this.#failedHandshakes = 0
  }

  write(bytes: Buffer): void {
    this.#socket?.write(bytes)
  }

  /** Closes the current connection, and reconnects after the minimum delay. */
  reconnect(): void {
    this.#failedHandshakes = 0
    this.#socket?.destroy()
  }

  close(): void {
    this.#lifetime.end()
    this.reconnect()
  }

  #openLater(wasAccepted: boolean): void {
    if (!wasAccepted) this.#failedHandshakes = 0
    this.#lifetime.after(Math.min(reconnectMs * 1.1 ** this.#failedHandshakes, reconnectMsMax), 'busy', () => this.open())
  }
}

/**
 * Pings the peer, and destroys the socket if no data arrives. A connection to another machine can stop responding, for
 * example because a firewall has dropped its state. TCP takes about 15 minutes to detect this, and never detects it
 * behind a proxy.
 */
function startKeepalive(socket: Socket, sendPing: () => boolean): void {
  /** Count missed pings instead of measuring elapsed time, because this process itself may have been paused. */
  let missedPings = 0
  const lifetime = new Lifetime()
  lifetime.every(pingEveryMs, 'idle', () => {
    // A local socket cannot lose data, so it needs no keepalive.
    if (!socket.connecting && socket.remoteAddress === undefined) lifetime.end()
    else if (missedPings * pingEveryMs >= silentMsMax) socket.destroy()
    else missedPings = sendPing() ? missedPings + 1 : 0
  })
  socket.on('data', () => (missedPings = 0))
  socket.on('close', () => lifetime.end())
}
