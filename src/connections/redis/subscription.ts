/**
 * Listens to channels of Redis until its connection is closed.
 *
 *     deaf ── the server confirms, however late ──> listening
 *       ^                                              │
 *       └──── the connection is lost, or silent ───────┘
 *
 * What must hold: it does not stay deaf while the server would let it listen, and
 * each change of the state is told once.
 */
import type { Redis } from 'ioredis'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { RedisClient, RedisConnection } from './connection.ts'

/** How often a subscription is asked whether it lives, in milliseconds: a connection can be gone without a word. */
const heartbeatMs = 5_000

export interface SubscriptionEvents {
  message(channel: string, text: string): void
  /** For the first time, or again: what was published before is missed. */
  listening?(): void
  deaf?(): void
}

export class RedisSubscription {
  readonly #connection: RedisConnection
  readonly #what: string
  readonly #channels: readonly string[]
  readonly #events: SubscriptionEvents
  readonly #client: RedisClient
  /** The request on the present connection, unless it has failed. */
  #asked: Promise<void> | null = null
  #isListening = false

  /** `what` names it in messages: 'listening for locks'. Throws when the connection is closed. */
  constructor(connection: RedisConnection, what: string, channels: readonly string[], events: SubscriptionEvents) {
    this.#connection = connection
    this.#what = what
    this.#channels = channels
    this.#events = events
    this.#client = connection.subscriber()
    this.#client.on('message', (channel: string, text: string) => events.message(channel, text))
    this.#client.on('ready', () => this.#tryToListen())
    this.#client.on('close', () => this.#lose())
    connection.life.every(heartbeatMs, 'idle', () => this.#beat())
  }

  get isListening(): boolean {
    return this.#isListening
  }

  /** Resolves when it listens. Rejects with what keeps it from that now; it goes on trying. */
  ready(): Promise<void> {
    return this.#connection.within(this.#what, this.#subscribe())
  }

  /** Gives up the connection for a new one. */
  renew(): void {
    if (this.#connection.life.isOver) return
    this.#lose()
    if (this.#connection.cluster) this.#client.disconnect(true)
    else (this.#client as Redis).stream.destroy()
  }

  #subscribe(): Promise<void> {
    if (this.#asked !== null) return this.#asked
    const asked: Promise<void> = this.#client.subscribe(...this.#channels).then(
      () => {
        if (this.#asked !== asked || this.#connection.life.isOver) return
        this.#isListening = true
        this.#events.listening?.()
      },
      (error: unknown) => {
        if (this.#asked === asked) this.#asked = null
        throw error
      },
    )
    this.#asked = asked
    return asked
  }

  /** After a failure the next connection or heartbeat tries again. */
  #tryToListen(): void {
    detach(this.#subscribe().catch(() => {}))
  }

  #lose(): void {
    this.#asked = null
    if (!this.#isListening) return
    this.#isListening = false
    this.#events.deaf?.()
  }

  async #beat(): Promise<void> {
    const { status } = this.#client
    if (status === 'ready') this.#tryToListen()
    // The client bounds the making of a connection, but not the greeting that follows ('connect').
    if (this.#connection.cluster || (status !== 'ready' && status !== 'connect')) return
    const { stream } = this.#client as Redis
    await this.#connection.within('a heartbeat', this.#client.ping()).catch((error: unknown) => {
      if (HeadraceError.is(error) && error.code === 'engine-timeout') stream.destroy()
    })
  }
}
