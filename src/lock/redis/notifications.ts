/**
 * How the scripts wake a waiter: a message on the channel of its client, which
 * this client alone listens to. The script sees by the number of listeners
 * whether the client is alive.
 *
 * What must hold: a client listens before its first waiter is queued, and says
 * `gap` once it listens again after its connection was lost.
 *
 * On a single server one channel per client is enough. In a cluster a script
 * reaches only the channels of its own slot, so there is one per lock, kept
 * while somebody may wait for it.
 */
import type { LockEvents } from '../contract.ts'
import type { RedisClient, RedisConnection } from '../../connections/redis/connection.ts'
import { RedisSubscription } from '../../connections/redis/subscription.ts'

/** Past this number, channels of locks that nobody waits for are left. Cluster only. */
const idleChannelsMax = 256
/** How long after the last deadline of a waiter a channel may still bring something, in milliseconds. */
const channelSlackMs = 60_000

export class RedisLockNotifications {
  readonly #connection: RedisConnection
  readonly #channelOf: (redisKey: string) => string
  #events: LockEvents | null = null
  #subscription: RedisSubscription | null = null
  #hasListened = false
  /** Cluster only. */
  #subscriber: RedisClient | null = null
  /** Cluster: the channels that are subscribed, and until when each is needed. */
  readonly #channels = new Map<string, { until: number; ready: Promise<void> }>()

  constructor(connection: RedisConnection, prefix: string, client: string) {
    this.#connection = connection
    this.#channelOf = connection.cluster ? (redisKey) => `${redisKey}:c:${client}` : () => `${prefix}wake:${client}`
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  /** Resolves when a waiter of this lock would be heard, or `gap` will follow; nothing when that is so already. */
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
