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
  onListening?(): void
  onLost?(): void
}

export class RedisSubscription {
  readonly #connection: RedisConnection
  readonly #operation: string
  readonly #channels: readonly string[]
  readonly #events: SubscriptionEvents
  readonly #client: RedisClient
  /** The request on the present connection, unless it has failed. */
  #subscribing: Promise<void> | null = null
  #isListening = false

  /** `operation` names it in messages: 'listening for locks'. Throws when the connection is closed. */
  constructor(connection: RedisConnection, operation: string, channels: readonly string[], events: SubscriptionEvents) {
    this.#connection = connection
    this.#operation = operation
    this.#channels = channels
    this.#events = events
    this.#client = connection.subscriber()
    this.#client.on('message', (channel: string, text: string) => events.message(channel, text))
    this.#client.on('ready', () => this.#tryToListen())
    this.#client.on('close', () => this.#markLost())
    connection.lifetime.every(heartbeatMs, 'idle', () => this.#sendHeartbeat())
  }

  get isListening(): boolean {
    return this.#isListening
  }

  /** Resolves when it listens. Rejects with what keeps it from that now; it goes on trying. */
  ready(): Promise<void> {
    return this.#connection.withTimeout(this.#operation, this.#subscribe())
  }

  /** Gives up the connection for a new one. */
  reconnect(): void {
    if (this.#connection.lifetime.isClosed) return
    this.#markLost()
    if (this.#connection.cluster) this.#client.disconnect(true)
    else (this.#client as Redis).stream.destroy()
  }

  #subscribe(): Promise<void> {
    if (this.#subscribing !== null) return this.#subscribing
    const subscribing: Promise<void> = this.#client.subscribe(...this.#channels).then(
      () => {
        if (this.#subscribing !== subscribing || this.#connection.lifetime.isClosed) return
        this.#isListening = true
        this.#events.onListening?.()
      },
      (error: unknown) => {
        if (this.#subscribing === subscribing) this.#subscribing = null
        throw error
      },
    )
    this.#subscribing = subscribing
    return subscribing
  }

  /** After a failure the next connection or heartbeat tries again. */
  #tryToListen(): void {
    detach(this.#subscribe().catch(() => {}))
  }

  #markLost(): void {
    this.#subscribing = null
    if (!this.#isListening) return
    this.#isListening = false
    this.#events.onLost?.()
  }

  async #sendHeartbeat(): Promise<void> {
    const { status } = this.#client
    if (status === 'ready') this.#tryToListen()
    // The client bounds the making of a connection, but not the greeting that follows ('connect').
    if (this.#connection.cluster || (status !== 'ready' && status !== 'connect')) return
    const { stream } = this.#client as Redis
    await this.#connection.withTimeout('a heartbeat', this.#client.ping()).catch((error: unknown) => {
      if (HeadraceError.is(error) && error.code === 'engine-timeout') stream.destroy()
    })
  }
}
