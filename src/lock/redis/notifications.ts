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

export class RedisLockWake {
  readonly #connection: RedisConnection
  readonly #channelOf: (hash: string) => string
  #events: LockEvents | null = null
  #subscription: RedisSubscription | null = null
  #hasListened = false
  /** Cluster only. */
  #subscriber: RedisClient | null = null
  /** Cluster: the channels that are subscribed, and until when each is needed. */
  readonly #channels = new Map<string, { until: number; ready: Promise<void> }>()

  constructor(connection: RedisConnection, prefix: string, client: string) {
    this.#connection = connection
    this.#channelOf = connection.cluster ? (hash) => `${hash}:c:${client}` : () => `${prefix}wake:${client}`
  }

  listen(events: LockEvents): void {
    this.#events = events
  }

  /** Resolves when a waiter of this lock would be heard, or `gap` will follow; nothing when that is so already. */
  ready(hash: string, forMs: number): Promise<void> | undefined {
    if (this.#connection.cluster) return this.#readyInCluster(hash, forMs)
    if (this.#hasListened) return undefined
    this.#subscription ??= new RedisSubscription(this.#connection, 'listening for locks', [this.#channelOf(hash)], {
      message: (_channel, text) => this.#hear(text),
      listening: () => {
        if (this.#hasListened) this.#events?.gap()
        this.#hasListened = true
      },
    })
    return this.#subscription.ready()
  }

  #open(): RedisClient {
    if (this.#subscriber === null) {
      this.#subscriber = this.#connection.subscriber()
      this.#subscriber.on('smessage', (_channel: string, message: string) => this.#hear(message))
    }
    return this.#subscriber
  }

  #readyInCluster(hash: string, forMs: number): Promise<void> {
    const now = performance.now()
    const channel = this.#channelOf(hash)
    const until = now + forMs + channelSlackMs
    const known = this.#channels.get(channel)
    if (known !== undefined) {
      known.until = Math.max(known.until, until)
      return known.ready
    }
    const subscriber = this.#open()
    this.#leaveIdle(subscriber, now)
    const ready = this.#connection
      .within('listening for a lock', subscriber.ssubscribe(channel))
      .then(() => {})
      .catch((error: unknown) => {
        this.#channels.delete(channel)
        throw error
      })
    this.#channels.set(channel, { until, ready })
    return ready
  }

  #leaveIdle(subscriber: RedisClient, now: number): void {
    if (this.#channels.size < idleChannelsMax) return
    for (const [channel, { until }] of this.#channels) {
      if (until >= now) continue
      this.#channels.delete(channel)
      subscriber.sunsubscribe(channel).catch(() => {})
    }
  }

  #hear(message: string): void {
    const [word, value, id] = message.split(' ')
    if (id === undefined) return
    if (word === 'g') this.#events?.granted(id, Number(value))
    else if (word === 'b') this.#events?.broken(id)
  }
}
