/**
 * A message queue on RabbitMQ, 3.10 or newer, 4.x included.
 *
 * Two connections: one publishes, one consumes and asks. A broker that is short
 * of memory stops reading from those that publish; acknowledgements and consumers
 * must go on, since they are what frees memory.
 *
 * What RabbitMQ does not do is in the capabilities.
 */
import { inspect } from 'node:util'
import type { HeadraceError } from '../../std/errors/errors.ts'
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
import { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { RabbitConnection } from './connection.ts'
import { type ResolvedOptions, resolveOptions, type RabbitmqQueueOptions } from './options.ts'
import { findPartitions, hasExchange, hasFirstFormat } from './inspection/find-topic.ts'
import { Publisher } from './publishing/publisher.ts'
import { RabbitTopic } from './topic.ts'
import { declareTopic, reusesIdsName } from './topology.ts'
import { checkNotUpgrading, upgradeTopic, warnOfOldQueues } from './upgrade.ts'
import { withOldCapabilities } from '../../deprecated/queue/capabilities.ts'

/** How long a closing queue waits for the broker to have what it moves, in milliseconds. */
const closeFlushMs = 2_000

export const rabbitmqQueueCapabilities: QueueCapabilities = withOldCapabilities({
  expires: false,
  dedupes: false,
  exactBounds: false,
  remembersTopics: false,
  pauses: false,
})

/** How the client stands with the broker, for health checks and logs. */
export interface RabbitmqStatus {
  readonly connected: boolean
  /** Why the broker takes no messages (a memory or disk alarm); null while it does. */
  readonly blocked: string | null
  /** Messages that were published and not yet confirmed. */
  readonly unconfirmed: number
  /** How many may be, at the moment. */
  readonly confirmWindow: number
  /** Messages that wait for room in the window, for the connection, or for the end of an alarm. */
  readonly waiting: number
  /** How often its connections were opened again. */
  readonly reconnects: number
  /** Messages that were published again after a loss. */
  readonly republished: number
  /** Why the connection is not there. */
  readonly lastError: HeadraceError | null
}

export interface RabbitmqQueueEngine extends QueueEngine {
  status(): RabbitmqStatus
}

/** A message queue on RabbitMQ: `createQueue({ engine: rabbitmqQueue({ url }) })`. Throws 'option-invalid' and 'option-unknown'; connects with the first call. */
export function rabbitmqQueue(options: RabbitmqQueueOptions = {}): RabbitmqQueueEngine {
  return new RabbitQueueEngine(options)
}

class RabbitQueueEngine implements RabbitmqQueueEngine {
  readonly engine = 'rabbitmq'
  readonly capabilities = rabbitmqQueueCapabilities
  readonly options: ResolvedOptions
  readonly consuming: RabbitConnection
  readonly publisher: Publisher
  readonly #publishing: RabbitConnection
  readonly #topics = new Map<string, RabbitTopic>()
  readonly #lifetime = new Lifetime(queueClosed)

  constructor(options: RabbitmqQueueOptions) {
    this.options = resolveOptions(options)
    this.#publishing = new RabbitConnection(this.options, 'publisher')
    this.consuming = new RabbitConnection(this.options, 'consumer')
    this.publisher = new Publisher(this.#publishing, this.options)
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
    // Its groups lack queues, unless a program has declared them since.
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

  /** A logged engine shows where it goes, never how it logs in. */
  [inspect.custom](): string {
    return `RabbitmqQueue(${this.options.target.address})`
  }

  /** While the broker was asked, another call may have made it, or the engine been closed. */
  #topic(name: string, partitions: number, isFirstFormat: boolean): RabbitTopic {
    this.#lifetime.throwIfClosed()
    const topic = this.#topics.get(name) ?? new RabbitTopic(this, name, partitions, isFirstFormat)
    this.#topics.set(name, topic)
    return topic
  }

  async #close(): Promise<void> {
    await withTimeout(Promise.all([...this.#topics.values()].map((topic) => topic.close())), closeFlushMs)
    this.publisher.close()
    await Promise.all([this.#publishing.close(), this.consuming.close()])
  }
}
