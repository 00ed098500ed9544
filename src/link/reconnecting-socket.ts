/** The connections of an edge to its owners, one after the other: when one ends, the next one is made. */
import { randomInt } from 'node:crypto'
import type { Socket } from 'node:net'
import { Lifetime } from '../std/async/lifetime.ts'
import { type Frame, FrameReader, FrameWriter } from './frames.ts'
import { linkVersion, toOwner } from './protocol.ts'
import { endWhenSilent } from './keepalive.ts'

/** Pause between two tries to reach an owner, in milliseconds. */
const reconnectMs = 10
/**
 * Whoever takes connections and greets none may be about to own home, or of another
 * version for good. So the pause grows by a tenth with each such try, up to this.
 */
const reconnectMsMax = 250

export interface LineParts {
  /** Null while nobody knows where the owner is. */
  readonly connect: () => Socket | null
  /** Reads one message. When it throws, the connection ends. */
  readonly hear: (frame: Frame, socket: Socket) => void
  /** As `endWhenSilent` takes it. */
  readonly askForLife: () => boolean
  /** A connection has ended. */
  readonly ended: () => void
}

export class Line {
  readonly #parts: LineParts
  readonly #life = new Lifetime()
  /** Stays the same when this edge connects again. */
  readonly #id = randomInt(2 ** 32)
  #socket: Socket | null = null
  /** Connections in a row that were taken, and not greeted. */
  #ungreeted = 0

  constructor(parts: LineParts) {
    this.#parts = parts
  }

  open(): void {
    const { connect, hear, askForLife, ended } = this.#parts
    const socket = connect()
    if (socket === null) {
      this.#openLater(false)
      return
    }
    const reader = new FrameReader()
    let isTaken = false
    this.#socket = socket
    socket.on('data', (chunk: Buffer) => {
      try {
        for (const frame of reader.read(chunk)) while (!frame.ended) hear(frame, socket)
      } catch {
        // Whatever this is, it is no owner that can be understood.
        socket.destroy()
      }
    })
    socket.on('connect', () => {
      isTaken = true
      this.#ungreeted += 1
      const hello = new FrameWriter()
      hello.begin(toOwner.hello)
      hello.number(linkVersion)
      hello.number(this.#id)
      socket.write(hello.take())
    })
    socket.on('error', () => {})
    socket.on('close', () => {
      ended()
      this.#openLater(isTaken)
    })
    endWhenSilent(socket, askForLife)
  }

  /** An owner has answered the greeting. */
  greeted(): void {
    this.#ungreeted = 0
  }

  write(bytes: Buffer): void {
    this.#socket?.write(bytes)
  }

  /** Ends this connection, and makes the next one soon. */
  leave(): void {
    this.#ungreeted = 0
    this.#socket?.destroy()
  }

  close(): void {
    this.#life.end()
    this.leave()
  }

  #openLater(wasTaken: boolean): void {
    if (!wasTaken) this.#ungreeted = 0
    this.#life.after(Math.min(reconnectMs * 1.1 ** this.#ungreeted, reconnectMsMax), 'busy', () => this.open())
  }
}
