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
import { within } from '../../std/async/timeout.ts'
import { RabbitConnection } from './connection.ts'
import { type KnownOptions, knownOptions, type RabbitmqQueueOptions } from './options.ts'
import { findPartitions, hasExchange, hasFirstFormat } from './inspection/find-topic.ts'
import { Publisher } from './publishing/publisher.ts'
import { RabbitTopic } from './topic.ts'
import { declareTopic, reusesIdsName } from './topology.ts'
import { checkNotUpgrading, upgradeTopic, warnOfOldQueues } from './upgrade.ts'
import { withOldCapabilities } from '../../deprecated/queue/capabilities.ts'

/** How long a closing queue waits for the broker to have what it moves, in milliseconds. */
const lastSentMs = 2_000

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
  readonly options: KnownOptions
  readonly consuming: RabbitConnection
  readonly publisher: Publisher
  readonly #publishing: RabbitConnection
  readonly #topics = new Map<string, RabbitTopic>()
  readonly #life = new Lifetime(queueClosed)

  constructor(options: RabbitmqQueueOptions) {
    this.options = knownOptions(options)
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
    this.#life.check()
    const { name, partitions } = options
    const known = this.#topics.get(name)
    if (known !== undefined && known.partitions !== partitions) throw partitionsDiffer(name, known.partitions, partitions)
    await checkNotUpgrading(this, name, options.groups)
    const isFirstFormat = known?.isFirstFormat ?? (await hasFirstFormat(this.consuming, this.options, name))
    const areGuarded = await declareTopic(this.consuming, this.options, options, isFirstFormat)
    if (!areGuarded && known === undefined) warnOfOldQueues(this, name, options.groups)
    const reusesIds = options.reusesIds ?? (await hasExchange(this.consuming, this.options, reusesIdsName(name)))
    const topic = this.#topic(name, partitions, isFirstFormat)
    topic.know({ ...options, reusesIds })
    return topic
  }

  async open(name: string): Promise<QueueTopic> {
    checkQueueName('topic', name)
    this.#life.check()
    const topic = this.#topics.get(name)
    if (topic === undefined) throw topicUnknown(name)
    return topic
  }

  async find(name: string, groups: readonly string[]): Promise<QueueTopic> {
    checkQueueName('topic', name)
    this.#life.check()
    await checkNotUpgrading(this, name, groups)
    const partitions = await findPartitions(this.consuming, this.options, name, groups)
    const isFirstFormat = await hasFirstFormat(this.consuming, this.options, name)
    // Its groups lack queues, unless a program has declared them since.
    if (isFirstFormat) await declareTopic(this.consuming, this.options, { name, partitions, groups }, true)
    const reusesIds = await hasExchange(this.consuming, this.options, reusesIdsName(name))
    const topic = this.#topic(name, partitions, isFirstFormat)
    topic.know({ groups, reusesIds })
    return topic
  }

  async upgrade(name: string, groups: readonly string[]): Promise<Upgraded> {
    checkQueueName('topic', name)
    this.#life.check()
    return this.#life.during(upgradeTopic(this, name, groups, this.#life.signal))
  }

  async topics(): Promise<string[]> {
    return [...this.#topics.keys()].sort()
  }

  close(): Promise<void> {
    return this.#life.close(() => this.#close())
  }

  /** A logged engine shows where it goes, never how it logs in. */
  [inspect.custom](): string {
    return `RabbitmqQueue(${this.options.target.address})`
  }

  /** While the broker was asked, another call may have made it, or the engine been closed. */
  #topic(name: string, partitions: number, isFirstFormat: boolean): RabbitTopic {
    this.#life.check()
    const topic = this.#topics.get(name) ?? new RabbitTopic(this, name, partitions, isFirstFormat)
    this.#topics.set(name, topic)
    return topic
  }

  async #close(): Promise<void> {
    await within(Promise.all([...this.#topics.values()].map((topic) => topic.close())), lastSentMs)
    this.publisher.close()
    await Promise.all([this.#publishing.close(), this.consuming.close()])
  }
}
