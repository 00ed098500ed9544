/**
 * The RabbitMQ queue engine. Supports RabbitMQ 3.10 and newer, including 4.x.
 *
 * The engine uses two connections: one for publishing, and one for consuming and for queries. A broker that is low on
 * memory stops reading from connections that publish. Consumers and acknowledgements must keep working, because they
 * free the broker's memory.
 *
 * `rabbitmqQueueCapabilities` lists the features that RabbitMQ lacks.
 */
import { inspect } from 'node:util'
import type { HeadraceError } from '../../../std/errors/errors.ts'
import {
  checkQueueName,
  checkTopic,
  partitionsDiffer,
  type QueueCapabilities,
  type QueueEngine,
  type QueueTopic,
  type TopicOptions,
  type Upgraded,
  topicUnknown,
  queueClosed,
} from '../contract.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { RabbitmqConnection } from './connection.ts'
import { type ResolvedOptions, resolveOptions, type RabbitmqQueueOptions } from './options.ts'
import { findPartitions, hasExchange, hasFirstFormat } from './inspection/find-topic.ts'
import { Publisher } from './publishing/publisher.ts'
import { RabbitmqTopic } from './topic.ts'
import { declareTopic, reusesIdsName } from './topology.ts'
import { checkNotUpgrading, upgradeTopic, warnOfOldQueues } from './upgrade.ts'

/** How long `close` waits for the broker to confirm the messages that the engine is moving between queues. */
const closeFlushMs = 2_000

export const rabbitmqQueueCapabilities: QueueCapabilities = Object.freeze({
  expires: false,
  dedupes: false,
  exactBounds: false,
  remembersTopics: false,
  pauses: false,
})

/** The state of the engine's connections to the broker, for health checks and logs. */
export interface RabbitmqStatus {
  readonly connected: boolean
  /** The reason why the broker is not accepting messages (a memory or disk alarm), or null if it is accepting them. */
  readonly blocked: string | null
  /** The number of messages that have been published but not yet confirmed by the broker. */
  readonly unconfirmed: number
  /** The current limit on the number of unconfirmed messages. */
  readonly confirmWindow: number
  /**
   * The number of messages that are waiting to be published until there are fewer unconfirmed messages, a connection is
   * available, or a broker alarm clears.
   */
  readonly waiting: number
  /** The number of times that the engine has reconnected to the broker. */
  readonly reconnects: number
  /** The number of messages that were published again after their channel or connection was lost. */
  readonly republished: number
  /** The error that explains why a connection to the broker is down, or null if there is no such error. */
  readonly lastError: HeadraceError | null
}

export interface RabbitmqQueueEngine extends QueueEngine {
  status(): RabbitmqStatus
}

/**
 * Creates a queue engine that stores messages in RabbitMQ.
 *
 * ```ts
 * const queue = createQueue({ engine: rabbitmqQueue({ url: process.env.AMQP_URL }) })
 * await queue.declare('orders', { partitions: 4 })
 * await queue.producer.publish('orders', { sku: 'tea' })
 * ```
 *
 * The engine connects on first use. Throws 'option-invalid' and 'option-unknown'.
 */
export function rabbitmqQueue(options: RabbitmqQueueOptions = {}): RabbitmqQueueEngine {
  return new RabbitQueueEngine(options)
}

class RabbitQueueEngine implements RabbitmqQueueEngine {
  readonly engine = 'rabbitmq'
  readonly capabilities = rabbitmqQueueCapabilities
  readonly options: ResolvedOptions
  readonly consuming: RabbitmqConnection
  readonly publisher: Publisher
  readonly #publishing: RabbitmqConnection
  readonly #topics = new Map<string, RabbitmqTopic>()
  readonly #lifetime = new Lifetime(queueClosed)

  constructor(options: RabbitmqQueueOptions) {
    this.options = resolveOptions(options)
    this.#publishing = new RabbitmqConnection(this.options, 'publisher')
    this.consuming = new RabbitmqConnection(this.options, 'consumer')
    this.publisher = new Publisher(this.#publishing, this.options)
  }

  get location(): string {
    return this.options.target.address
  }

  status(): RabbitmqStatus {
    const [publishing, consuming] = [this.#publishing, this.consuming]
    return {
      connected: publishing.isUp || consuming.isUp,
      blocked: publishing.blocked,
      unconfirmed: this.publisher.inFlight,
      confirmWindow: this.publisher.window,
      waiting: this.publisher.waiting,
      reconnects: publishing.reconnects + consuming.reconnects,
      republished: this.publisher.republished,
      lastError: publishing.lastError ?? consuming.lastError,
    }
  }

  async declare(options: TopicOptions): Promise<QueueTopic> {
    checkTopic(options)
    this.#lifetime.throwIfClosed()
    const { name, partitions } = options
    const existing = this.#topics.get(name)
    if (existing !== undefined && existing.partitions !== partitions) throw partitionsDiffer(name, existing.partitions, partitions)
    await checkNotUpgrading(this, name, options.groups)
    const isFirstFormat = existing?.isFirstFormat ?? (await hasFirstFormat(this.consuming, this.options, name))
    const areGuarded = await declareTopic(this.consuming, this.options, options, isFirstFormat)
    if (!areGuarded && existing === undefined) warnOfOldQueues(this, name, options.groups)
    const reusesIds = options.reusesIds ?? (await hasExchange(this.consuming, this.options, reusesIdsName(name)))
    const topic = this.#topic(name, partitions, isFirstFormat)
    topic.applyDeclaration({ ...options, reusesIds })
    return topic
  }

  async open(name: string): Promise<QueueTopic> {
    checkQueueName('topic', name)
    this.#lifetime.throwIfClosed()
    const topic = this.#topics.get(name)
    if (topic === undefined) throw topicUnknown(name)
    return topic
  }

  async find(name: string, groups: readonly string[]): Promise<QueueTopic> {
    checkQueueName('topic', name)
    this.#lifetime.throwIfClosed()
    await checkNotUpgrading(this, name, groups)
    const partitions = await findPartitions(this.consuming, this.options, name, groups)
    const isFirstFormat = await hasFirstFormat(this.consuming, this.options, name)
    // The groups of a topic in the first format lack some queues until the topic is declared again.
    if (isFirstFormat) await declareTopic(this.consuming, this.options, { name, partitions, groups }, true)
    const reusesIds = await hasExchange(this.consuming, this.options, reusesIdsName(name))
    const topic = this.#topic(name, partitions, isFirstFormat)
    topic.applyDeclaration({ groups, reusesIds })
    return topic
  }

  async upgrade(name: string, groups: readonly string[]): Promise<Upgraded> {
    checkQueueName('topic', name)
    this.#lifetime.throwIfClosed()
    return this.#lifetime.untilClosed(upgradeTopic(this, name, groups, this.#lifetime.signal))
  }

  async topics(): Promise<string[]> {
    return [...this.#topics.keys()].sort()
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#close())
  }

  /** When the engine is logged, shows only the broker's address and never the credentials. */
  [inspect.custom](): string {
    return `RabbitmqQueue(${this.options.target.address})`
  }

  /** While the caller was waiting for the broker, another call may have created the topic's object, or closed the engine. */
  #topic(name: string, partitions: number, isFirstFormat: boolean): RabbitmqTopic {
    this.#lifetime.throwIfClosed()
    return this.#topics.getOrInsertComputed(name, () => new RabbitmqTopic(this, name, partitions, isFirstFormat))
  }

  async #close(): Promise<void> {
    await withTimeout(Promise.all([...this.#topics.values()].map((topic) => topic.close())), closeFlushMs)
    this.publisher.close()
    await Promise.all([this.#publishing.close(), this.consuming.close()])
  }
}
