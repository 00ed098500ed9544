/** The connections of an edge to its owners, one after the other: when one ends, the next one is made. */
import { randomInt } from 'node:crypto'
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'
import { type Frame, FrameReader, FrameWriter } from './frames.ts'
import { linkVersion, toOwner } from './protocol.ts'
import { startKeepalive } from './keepalive.ts'

/** Pause between two tries to reach an owner, in milliseconds. */
const reconnectMs = 10
/**
 * Whoever takes connections and greets none may be about to own home, or of another
 * version for good. So the pause grows by a tenth with each such try, up to this.
 */
const reconnectMsMax = 250

export interface ReconnectingSocketDependencies {
  /** Null while nobody knows where the owner is. */
  readonly connect: () => Socket | null
  /** Reads one message. When it throws, the connection ends. */
  readonly onMessage: (frame: Frame, socket: Socket) => void
  /** As `startKeepalive` takes it. */
  readonly sendPing: () => boolean
  /** A connection has ended. */
  readonly onClose: () => void
}

export class ReconnectingSocket {
  readonly #dependencies: ReconnectingSocketDependencies
  readonly #lifetime = new Lifetime()
  /** Stays the same when this edge connects again. */
  readonly #id = randomInt(2 ** 32)
  #socket: Socket | null = null
  /** Connections in a row that were taken, and not greeted. */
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
        // Whatever this is, it is no owner that can be understood.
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

  /** An owner has answered the greeting. */
  markHandshakeDone(): void {
    this.#failedHandshakes = 0
  }

  write(bytes: Buffer): void {
    this.#socket?.write(bytes)
  }

  /** Ends this connection, and makes the next one soon. */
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
