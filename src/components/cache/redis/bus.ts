/**
 * The cache's invalidation bus on Redis pub/sub. Messages are numbered, so that a node can detect a gap. Each node
 * holds a *trust lease*, during which it may rely on its L1. The leases let a publisher know when no node serves the
 * old value any more.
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
import { unpipelined } from '../../../connections/redis/unpipelined-commands.ts'

export interface RedisCacheBusOptions extends RedisConnectionOptions {
  /** The prefix of every key and channel. It must be the same on all nodes. Default: 'headrace:bus:'. */
  readonly prefix?: string | undefined
  /**
   * How long a node trusts its in-process tier (L1) without a response from Redis, in milliseconds. This is also the
   * longest time that a dead node can delay an invalidation. It must be the same on all nodes. Default: 2000.
   */
  readonly trustMs?: number | undefined
}

/**
 * The time at which a node's trust lease (its permission to rely on its in-process cache) expires, on both clocks:
 * `performance.now()` and `Date.now()`.
 */
interface Trust {
  readonly until: number
  readonly untilDate: number
}

/** The maximum number of invalidations in one bus message. */
const changesPerMessageMax = 1_000

/** Creates the cache's invalidation bus on Redis: `createCache({ bus: redisCacheBus({ url }) })`. */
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
  /**
   * The current session, which is one uninterrupted period of being subscribed to the invalidation bus. Null while this
   * node is not subscribed.
   */
  #session: { renewal: Promise<void> | null } | null = null
  /**
   * The current epoch of the invalidation bus: a random name for one sequence of message numbers. Null from the time
   * this node subscribes until the server has reported the epoch.
   */
  #epoch: string | null = null
  /**
   * The invalidation bus numbers its messages, and gives each sequence of numbers a name, called its epoch. This is the
   * epoch of the last message number that this node saw (`#lastSeenNumber`).
   */
  #lastEpoch = ''
  /**
   * The first epoch that this node saw on the cache's invalidation bus. An epoch of the bus names one sequence of
   * message numbers. If the current epoch differs, other nodes may still hold leases from an earlier epoch, which let
   * them rely on their in-process caches.
   */
  #firstEpoch: string | null = null
  #lastSeenNumber = 0
  #trust: Trust | null = null
  #isConnected = false
  #hasMissedMessages = true
  /**
   * A pending renewal of the lease during which this node may trust its in-process cache. It takes effect when all
   * messages of the invalidation bus up to sequence number `number` have arrived.
   */
  #pendingTrust: { readonly number: number; readonly trust: Trust; readonly requestedAt: number } | null = null
  /**
   * The acknowledgements of cache invalidations to send, collected during one turn of the event loop. Maps each
   * publisher to the bus epoch and the sequence number of its last message that this node has applied.
   */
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
    // The number of receivers that Redis reports for a published message omits subscribers on other servers of a Redis cluster.
    // It also omits nodes that still rely on their in-process cache under a lease from the previous Redis server.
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

  /**
   * Applies the invalidations in a message. Returns false if the message cannot be parsed or applied, so that it is
   * unknown which keys it invalidates.
   */
  #apply(text: string): boolean {
    try {
      for (const message of JSON.parse(text) as BusMessage[]) this.#listener?.apply(message)
      return true
    } catch {
      return false
    }
  }

  /**
   * Queues one acknowledgement per publisher for all messages in this turn of the event loop. Acknowledging the last
   * message also acknowledges all earlier messages.
   */
  #queueAck(publisher: string): void {
    if (this.#pendingAcks.size === 0) setImmediate(() => this.#sendAcks())
    this.#pendingAcks.set(publisher, `${this.#epoch} ${this.#lastSeenNumber}`)
  }

  #sendAcks(): void {
    for (const [publisher, applied] of this.#pendingAcks) {
      // Errors can be ignored. If an acknowledgement is lost, the publisher of the invalidation only waits until this node's
      // trust lease (the time for which it may rely on its in-process cache) expires.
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
   * Renews the trust lease, during which this node may rely on its in-process cache. At most one renewal is in flight.
   * A response counts only in the Redis session that sent the request, because this node removes itself from the list
   * of lease holders in Redis when a session ends.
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

  /**
   * Reconnects when invalidation messages that Redis has already given sequence numbers do not arrive. The subscription
   * is then broken, although no error was reported.
   */
  #resubscribe(): void {
    this.#endSession('messages do not arrive')
    this.#subscription?.reconnect()
  }

  /**
   * Reports that cache invalidations were missed while the invalidation bus was connected. The listener then empties
   * the in-process cache (L1), which makes up for all of them.
   */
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

  /**
   * Removes this node from the node list in Redis, so that publishers of invalidations do not wait for it. If this
   * fails, publishers wait until the lease that lets this node trust its in-process cache expires.
   */
  async #deregister(): Promise<void> {
    // Use a plain Redis command instead of a script. A script that the server has not cached is resent, and could then remove
    // this node from the node list after the node has renewed its entry.
    await this.#connection
      .call('leaving the cache bus', (client) => unpipelined(client, 'hdel').text(this.#key, `n${this.#client}`))
      .catch(() => {})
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

/** Splits and regroups the messages for the invalidation bus, so that each group has at most `changesPerMessageMax` cache invalidations. */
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
