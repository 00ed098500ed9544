/**
 * Subscribes to Redis channels until the `RedisConnection` is closed.
 *
 *   not listening ── the server confirms, however late ──> listening
 *         ^                                                    │
 *         └────── the connection is lost or unresponsive ──────┘
 *
 * Invariants:
 * - The subscription always returns to the listening state if the server allows it.
 * - Each state change is reported exactly once.
 */
import type { Redis } from 'ioredis'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { RedisClient, RedisConnection } from './connection.ts'

/** A connection can break without any error or close event, so it is pinged. */
const heartbeatMs = 5_000

export interface SubscriptionEvents {
  message(channel: string, text: string): void
  /** Called initially and after each reconnect. Messages that were published in the meantime are missed. */
  onListening?(): void
  onLost?(): void
}

export class RedisSubscription {
  readonly #connection: RedisConnection
  readonly #operation: string
  readonly #channels: readonly string[]
  readonly #events: SubscriptionEvents
  readonly #client: RedisClient
  /** The SUBSCRIBE request on the current connection. Null if none has been sent, or if the request failed. */
  #subscribing: Promise<void> | null = null
  #isListening = false

  /** `operation` names the subscription in errors, for example 'listening for locks'. Throws if the connection is closed. */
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

  /** Rejects with the error that currently prevents listening, but the subscription keeps retrying in the background. */
  ready(): Promise<void> {
    return this.#connection.withTimeout(this.#operation, this.#subscribe())
  }

  /** Drops the subscriber's current connection, so that the client opens a new one. */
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

  /** Subscribes in the background. If that fails, the next reconnect or heartbeat retries. */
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
    // Also ping in the status 'connect'. The client has a timeout for opening the socket, but not for the handshake that follows.
    if (this.#connection.cluster || (status !== 'ready' && status !== 'connect')) return
    const { stream } = this.#client as Redis
    await this.#connection.withTimeout('a heartbeat', this.#client.ping()).catch((error: unknown) => {
      if (HeadraceError.is(error) && error.code === 'engine-timeout') stream.destroy()
    })
  }
}
