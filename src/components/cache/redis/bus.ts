/**
 * The cache's invalidation bus on Redis pub/sub. Messages are numbered, so that a node can detect a gap. An *epoch* is
 * a random name for one sequence of numbers. Each node holds a *trust lease*, during which it may rely on its L1. The
 * leases let a publisher know when no node serves the old value any more.
 *
 *     disconnected ── subscribe, then renew ──> connected ── every trustMs / 3 ──> renew
 *        ^                                          │
 *        └── connection lost, or lease expired ─────┘ (calls `lost`)
 *
 * A node has missed a message if it receives a number out of sequence, if the epoch changes, or if a message that the
 * server has numbered does not arrive. The node then empties its L1. Messages that do not have the format of this bus
 * belong to other software, and are ignored.
 *
 * A renewal takes effect only when this node has applied every message that the server had numbered at the time of the
 * renewal. The lease is measured from before the renewal was sent, so it expires on this node before the other nodes
 * consider it expired. The monotonic clock stops while the machine sleeps, so the lease is also checked against the
 * wall clock.
 *
 * Redis channels are shared by all databases of a server, and `keyPrefix` does not apply to them. Each node's name
 * therefore ends in a *scope*, a hash of its database and `keyPrefix`. Nodes ignore messages from other scopes. A name
 * without a scope matches every scope.
 */
import { randomBytes } from 'node:crypto'
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { detach } from '../../../std/async/detach.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { hash32 } from '../../../std/hash.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import type { BusListener, BusMessage, CacheBus } from '../contract.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { checkPrefix } from './store.ts'
import { busScripts } from './bus-scripts.ts'
import { BusAcknowledgements } from './bus-acknowledgements.ts'
import {
  RedisConnection,
  redisConnectionOptions,
  type RedisConnectionOptions,
  type RedisScript,
  redisScript as script,
} from '../../../connections/redis/connection.ts'
import { RedisSubscription } from '../../../connections/redis/subscription.ts'

export interface RedisCacheBusOptions extends RedisConnectionOptions {
  /** The prefix of every key and channel. It must be the same on all nodes. Default: 'headrace:bus:'. */
  readonly prefix?: string | undefined
  /**
   * How long a node trusts its in-process tier (L1) without a response from Redis, in milliseconds. This is also the
   * longest time that a dead node can delay an invalidation. It must be the same on all nodes. Default: 2000.
   */
  readonly trustMs?: number | undefined
}

/** When a trust lease expires, on both clocks: `performance.now()` and `Date.now()`. */
interface Trust {
  readonly until: number
  readonly untilDate: number
}

const changesPerMessageMax = 1_000

/**
 * Creates the cache's invalidation bus on Redis.
 *
 * ```ts
 * // Each process has its own values, and an invalidation reaches all processes.
 * const cache = createCache({ bus: redisCacheBus({ url: process.env.REDIS_URL }) })
 * await cache.invalidate('price:tea')
 * ```
 */
export function redisCacheBus(options: RedisCacheBusOptions = {}): CacheBus {
  return new RedisCacheBus(options)
}

class RedisCacheBus implements CacheBus {
  readonly name: string
  readonly trustMs: number
  readonly #connection: RedisConnection
  readonly #key: string
  readonly #channel: string
  readonly #ackChannelPrefix: string
  readonly #scope: string
  readonly #client: string
  readonly #scripts: { readonly [K in keyof ReturnType<typeof busScripts>]: RedisScript }
  readonly #lifetime = new Lifetime(() => new HeadraceError('engine-unavailable', `The cache bus on ${this.name} is closed.`))
  readonly #acknowledgements = new BusAcknowledgements(this.#lifetime)
  #listener: BusListener | null = null
  #subscription: RedisSubscription | null = null
  /** One uninterrupted period of being subscribed. Null while this node is not subscribed. */
  #session: { renewal: Promise<void> | null } | null = null
  /** Null from the time this node subscribes until the server has reported the epoch. */
  #epoch: string | null = null
  /** The epoch of `#lastSeenNumber`. */
  #lastEpoch = ''
  /** If the current epoch differs, other nodes may still hold leases from an earlier epoch. */
  #firstEpoch: string | null = null
  #lastSeenNumber = 0
  #trust: Trust | null = null
  #isConnected = false
  #hasMissedMessages = true
  /** A renewal that takes effect when all messages up to `number` have arrived. */
  #pendingTrust: { readonly number: number; readonly trust: Trust; readonly requestedAt: number } | null = null
  /** Maps each publisher to the epoch and the number of its last message that this node has applied in this turn. */
  readonly #pendingAcks = new Map<string, string>()

  constructor(options: RedisCacheBusOptions) {
    checkNames('redisCacheBus', options, [...redisConnectionOptions, 'prefix', 'trustMs'])
    const { prefix = 'headrace:bus:', trustMs = 2_000, ...connection } = options
    checkPrefix(prefix)
    checkInteger('trustMs', trustMs, 100, 60_000)
    this.trustMs = trustMs
    this.#connection = new RedisConnection(connection)
    this.name = `Redis at ${this.#connection.address}`
    this.#scope = String(hash32(`${this.#connection.database} ${this.#connection.keyPrefix}`) >>> 0)
    this.#client = `${clientName()}@${this.#scope}`
    this.#key = `${prefix}{nodes}`
    this.#channel = `${prefix}changes`
    this.#ackChannelPrefix = `${prefix}applied:`
    const texts = busScripts(this.#channel)
    this.#scripts = { renew: script(texts.renew), publish: script(texts.publish) }
  }

  async join(listener: BusListener): Promise<void> {
    this.#lifetime.throwIfClosed()
    this.#listener = listener
    this.#subscription = new RedisSubscription(
      this.#connection,
      'joining the cache bus',
      [this.#channel, this.#ackChannelPrefix + this.#client],
      {
        message: (channel, text) => this.#onMessage(channel, text),
        onListening: () => {
          this.#session = { renewal: null }
          this.#epoch = null
          this.#tick()
        },
        onLost: () => this.#endSession('its connection was lost'),
      },
    )
    this.#lifetime.every(this.trustMs / 3, 'idle', () => this.#tick())
    await this.#subscription.ready()
    await this.#renew()
  }

  trustedUntil(): number {
    const trust = this.#trust
    return trust === null ? 0 : Math.min(trust.until, performance.now() + trust.untilDate - Date.now())
  }

  async publish(messages: readonly BusMessage[]): Promise<void> {
    for (const message of splitMessages(messages)) await this.#publishOne(JSON.stringify(message))
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      const isRegistered = this.#session !== null
      this.#session = null
      this.#pendingTrust = null
      this.#trust = null
      if (isRegistered) await this.#deregister()
      await this.#connection.close()
    })
  }

  async #publishOne(text: string): Promise<void> {
    this.#lifetime.throwIfClosed()
    const reply = (await this.#run('publishing invalidations', this.#scripts.publish, text)) as [string, ...(string | number)[]]
    const [epoch, number, previousEpochTrustMs, receiverCount, ...trusted] = reply
    const now = performance.now()
    const nodes = new Map<string, number>()
    for (let index = 0; index + 1 < trusted.length; index += 2) nodes.set(String(trusted[index]), now + Number(trusted[index + 1]))
    // The number of receivers that Redis reports omits subscribers on other servers of a cluster, and nodes that still
    // hold a lease from the previous Redis server.
    const uncounted = this.#connection.cluster || (this.#listener?.strict === true && epoch !== (this.#firstEpoch ?? epoch))
    const needed = uncounted ? Number.POSITIVE_INFINITY : Number(receiverCount) - (this.#session === null ? 0 : 1)
    await this.#acknowledgements.until(epoch, Number(number), nodes, { needed, until: now + Number(previousEpochTrustMs) })
  }

  #onMessage(channel: string, text: string): void {
    if (channel !== this.#channel) {
      const [, epoch, digits, node] = /^(\S+) (\d+) (\S+)$/.exec(text) ?? []
      if (epoch !== undefined && node !== undefined) this.#acknowledgements.recordAck(epoch, node, Number(digits))
      return
    }
    const [head, epoch, digits, from] = /^(\S+) (\d+) (\S+)\n/.exec(text) ?? []
    if (head === undefined || epoch === undefined || from === undefined) return
    if (epoch !== this.#epoch && (/@(\d+)$/.exec(from)?.[1] ?? this.#scope) !== this.#scope) return
    const number = Number(digits)
    if (epoch === this.#epoch && number <= this.#lastSeenNumber) return
    const next = epoch === this.#epoch && number === this.#lastSeenNumber + 1
    if (epoch !== this.#epoch) this.#pendingTrust = null
    this.#advanceTo(epoch, number)
    const applied = from === this.#client || this.#apply(text.slice(head.length))
    if (!next || !applied) this.#hasMissedMessages = true
    if (this.#hasMissedMessages && this.#isConnected) this.#reportMissedMessages()
    if (from !== this.#client) this.#queueAck(from)
    this.#activatePendingTrust()
  }

  #advanceTo(epoch: string, number: number): void {
    this.#epoch = epoch
    this.#lastEpoch = epoch
    this.#firstEpoch ??= epoch
    this.#lastSeenNumber = number
  }

  /** Returns false if the message cannot be parsed or applied, so that it is unknown which keys it invalidates. */
  #apply(text: string): boolean {
    try {
      for (const message of JSON.parse(text) as BusMessage[]) this.#listener?.apply(message)
      return true
    } catch {
      return false
    }
  }

  /** Each publisher gets one acknowledgement per turn of the event loop, which also covers all earlier messages. */
  #queueAck(publisher: string): void {
    if (this.#pendingAcks.size === 0) setImmediate(() => this.#sendAcks())
    this.#pendingAcks.set(publisher, `${this.#epoch} ${this.#lastSeenNumber}`)
  }

  #sendAcks(): void {
    for (const [publisher, applied] of this.#pendingAcks) {
      // If an acknowledgement is lost, the publisher only waits until this node's lease expires.
      this.#connection
        .call('acknowledging an invalidation', (client) => client.publish(this.#ackChannelPrefix + publisher, `${applied} ${this.#client}`))
        .catch(() => {})
    }
    this.#pendingAcks.clear()
  }

  #tick(): void {
    if (this.#isConnected && performance.now() >= this.trustedUntil()) this.#markDisconnected('Redis did not answer')
    detach(this.#renew()?.catch(() => {}))
  }

  /**
   * At most one renewal is in flight. A response counts only in the session that sent the request, because this node
   * deregisters when a session ends.
   */
  #renew(): Promise<void> | undefined {
    const session = this.#session
    if (session === null || this.#lifetime.isClosed) return undefined
    const sentAt = performance.now()
    const trust = { until: sentAt + this.trustMs, untilDate: Date.now() + this.trustMs }
    session.renewal ??= this.#run('renewing trust in L1', this.#scripts.renew)
      .then((reply) => {
        const [epoch, number] = reply as [string, number | string]
        if (this.#session === session) this.#onRenewed(epoch, Number(number), sentAt, trust)
      })
      .finally(() => {
        session.renewal = null
      })
    return session.renewal
  }

  #onRenewed(epoch: string, number: number, sentAt: number, trust: Trust): void {
    if (epoch !== this.#epoch) {
      this.#advanceTo(epoch, number)
      this.#pendingTrust = null
      this.#hasMissedMessages = true
      if (this.#isConnected) this.#reportMissedMessages()
    }
    const overdue =
      this.#pendingTrust !== null &&
      this.#pendingTrust.number > this.#lastSeenNumber &&
      sentAt - this.#pendingTrust.requestedAt >= this.trustMs / 4
    if (overdue) return this.#resubscribe()
    if (this.#pendingTrust === null || this.#lastSeenNumber >= this.#pendingTrust.number)
      this.#pendingTrust = { number, trust, requestedAt: sentAt }
    this.#activatePendingTrust()
  }

  #activatePendingTrust(): void {
    const pending = this.#pendingTrust
    if (pending === null || this.#lastSeenNumber < pending.number) return
    this.#pendingTrust = null
    if (this.#isConnected && performance.now() >= this.trustedUntil()) this.#markDisconnected('Redis did not answer')
    this.#trust = pending.trust
    if (this.#isConnected) return
    this.#isConnected = true
    const missed = this.#hasMissedMessages
    this.#hasMissedMessages = false
    this.#listener?.regained(missed)
  }

  /** If numbered messages do not arrive, the subscription is broken, although no error was reported. */
  #resubscribe(): void {
    this.#endSession('messages do not arrive')
    this.#subscription?.reconnect()
  }

  /** The listener empties L1, which makes up for all missed messages. */
  #reportMissedMessages(): void {
    this.#hasMissedMessages = false
    this.#listener?.regained(true)
  }

  #endSession(reason: string): void {
    if (this.#session === null) return
    this.#session = null
    this.#hasMissedMessages = true
    this.#pendingTrust = null
    this.#trust = null
    this.#markDisconnected(reason)
    detach(this.#deregister())
  }

  /** Lets publishers stop waiting for this node. If this fails, they wait until its lease expires. */
  async #deregister(): Promise<void> {
    // This is no script, because an uncached script is resent, and could then remove this node after a later renewal.
    await this.#connection.call('leaving the cache bus', (client) => client.hdel(this.#key, `n${this.#client}`)).catch(() => {})
  }

  #markDisconnected(reason: string): void {
    if (!this.#isConnected) return
    this.#isConnected = false
    this.#listener?.lost(reason)
  }

  #run(operation: string, script: RedisScript, ...extraArgs: string[]): Promise<unknown> {
    return this.#connection.script(operation, script, this.#key, [
      this.#client,
      newEpoch(),
      this.trustMs,
      this.#lastEpoch,
      this.#lastSeenNumber,
      ...extraArgs,
    ])
  }
}

function* splitMessages(messages: readonly BusMessage[]): Generator<BusMessage[]> {
  let batch: BusMessage[] = []
  let count = 0
  for (const { namespace, changes } of messages) {
    for (let from = 0; from < changes.length; from += changesPerMessageMax) {
      const part = changes.slice(from, from + changesPerMessageMax)
      if (count > 0 && count + part.length > changesPerMessageMax) {
        yield batch
        batch = []
        count = 0
      }
      batch.push({ namespace, changes: part })
      count += part.length
    }
  }
  if (count > 0) yield batch
}

const newEpoch = (): string => randomBytes(9).toString('base64url')
