/**
 * Wakes lock waiters on Redis. A lock script publishes a message on the channel of the waiter's client, and only that
 * client subscribes to the channel. The number of subscribers shows the script whether the client is alive.
 *
 * Invariants: a client subscribes before its first waiter is queued. When the client has resubscribed after a lost
 * connection, it calls `gap` to report that notifications may have been lost.
 *
 * On a single server, one channel per client is enough. In a cluster, a script can publish only to channels in its own
 * slot. So a client has one channel per lock, and stays subscribed while a caller may be waiting for that lock.
 */
import type { LockEvents } from '../contract.ts'
import type { RedisClient, RedisConnection } from '../../../connections/redis/connection.ts'
import { RedisSubscription } from '../../../connections/redis/subscription.ts'

/** With this many channels, a client of a cluster unsubscribes from the locks that have no waiters. */
const idleChannelsMax = 256
/** How long a notification may still arrive after the last waiter's deadline. */
const channelSlackMs = 60_000

export class RedisLockNotifications {
  readonly #connection: RedisConnection
  readonly #channelOf: (redisKey: string) => string
  #events: LockEvents | null = null
  #subscription: RedisSubscription | null = null
  #hasListened = false
  /** Used only in a cluster. */
  #subscriber: RedisClient | null = null
  /** The subscribed channels of a cluster, each with the time until which it is needed. */
  readonly #channels = new Map<string, { until: number; ready: Promise<void> }>()

  constructor(connection: RedisConnection, prefix: string, client: string) {
    this.#connection = connection
    this.#channelOf = connection.cluster ? (redisKey) => `${redisKey}:c:${client}` : () => `${prefix}wake:${client}`
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  /**
   * Resolves once this client has subscribed for this lock. Returns undefined if it has already subscribed on a single
   * server, where `gap` reports any later loss. In a cluster, a loss is not reported, so waiters must poll.
   */
  ready(redisKey: string, forMs: number): Promise<void> | undefined {
    if (this.#connection.cluster) return this.#readyInCluster(redisKey, forMs)
    if (this.#hasListened) return undefined
    this.#subscription ??= new RedisSubscription(this.#connection, 'listening for locks', [this.#channelOf(redisKey)], {
      message: (_channel, text) => this.#onMessage(text),
      onListening: () => {
        if (this.#hasListened) this.#events?.gap()
        this.#hasListened = true
      },
    })
    return this.#subscription.ready()
  }

  #open(): RedisClient {
    if (this.#subscriber === null) {
      this.#subscriber = this.#connection.subscriber()
      this.#subscriber.on('smessage', (_channel: string, message: string) => this.#onMessage(message))
    }
    return this.#subscriber
  }

  #readyInCluster(redisKey: string, forMs: number): Promise<void> {
    const now = performance.now()
    const channel = this.#channelOf(redisKey)
    const until = now + forMs + channelSlackMs
    const known = this.#channels.get(channel)
    if (known !== undefined) {
      known.until = Math.max(known.until, until)
      return known.ready
    }
    const subscriber = this.#open()
    this.#unsubscribeIdle(subscriber, now)
    const ready = this.#connection
      .withTimeout('listening for a lock', subscriber.ssubscribe(channel))
      .then(() => {})
      .catch((error: unknown) => {
        this.#channels.delete(channel)
        throw error
      })
    this.#channels.set(channel, { until, ready })
    return ready
  }

  #unsubscribeIdle(subscriber: RedisClient, now: number): void {
    if (this.#channels.size < idleChannelsMax) return
    for (const [channel, { until }] of this.#channels) {
      if (until >= now) continue
      this.#channels.delete(channel)
      subscriber.sunsubscribe(channel).catch(() => {})
    }
  }

  #onMessage(message: string): void {
    const [kind, value, id] = message.split(' ')
    if (id === undefined) return
    if (kind === 'g') this.#events?.granted(id, Number(value))
    else if (kind === 'b') this.#events?.broken(id)
  }
}
