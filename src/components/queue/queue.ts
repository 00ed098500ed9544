/**
 * The message queue, which `createQueue({ engine })` creates. The engine stores messages durably and in order
 * (`queue/contract.ts`). This layer adds batched publishing, consumption in key order, retries, delays and dead
 * letters.
 */
import { listen, publish } from '../../std/diagnostics.ts'
import { isLog } from '../log/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { Optional } from '../../std/options/optional-members-type.ts'
import { withAbort } from '../../std/async/timeout.ts'
import type { OnFull } from './producer/publish-batcher.ts'
import {
  checkQueueName,
  type GroupCounts,
  groupUnknown,
  type NewMessage,
  queueClosed,
  type QueueEngine,
  type QueueTopic,
  topicFull,
  defaultGroup,
} from './contract.ts'
import { DepthPoller } from './depth-poller.ts'
import { offerDeadMessages } from './inspect.ts'
import { checkBounds, checkNames } from '../../std/options/bounds.ts'
import { Consumption } from './consumer/consumption.ts'
import { notifyError } from './consumer/handler-failure.ts'
import { type Delivery, newMessage, withJobIdentity, type PublishOptions } from './message.ts'
import {
  checkConsumerLimits,
  checkQueueLimits,
  type ConsumerLimits,
  consumerLimitTable,
  type QueueLimits,
  queueLimitTable,
  topicLimitTable,
} from './options.ts'
import { partitionOfMessage } from './partition.ts'
import type { BatchHandler } from './consumer/partition-options.ts'
import type { ScheduleRule } from './schedules/schedule-contract.ts'
import { type Schedule, Schedules } from './schedules/schedules.ts'
import { type Published, TopicProducer } from './producer/topic-producer.ts'
import { createTopicAdmin, type TopicAdmin } from './topic-admin.ts'

export interface QueueOptions extends Optional<QueueLimits> {
  /** The engine, such as `sqliteQueue(…)` or `postgresQueue(…)`. Closing the queue also closes the engine. */
  readonly engine: QueueEngine
  /**
   * Determines what `publish` does if a partition holds `messagesMax` messages, or if too many messages are in flight.
   * With 'refuse' it rejects immediately, and with 'wait' it waits for capacity. Default: 'refuse'.
   */
  readonly onFull?: OnFull | undefined
  /** Called with errors that a consumer recovers from, such as an unavailable engine. Default: emits a process warning. */
  readonly onError?: ((error: HeadraceError) => void) | undefined
  /** The source of random numbers for the jitter of retries. Default: Math.random. */
  readonly random?: (() => number) | undefined
}

export interface DeclareOptions {
  /** The number of partitions, which is fixed when the topic is created. Default: 16. */
  readonly partitions?: number | undefined
  /** The consumer groups of the topic. Each group receives every message. Default: ['default']. */
  readonly groups?: readonly string[] | undefined
  /** The maximum number of messages that one partition holds. Default: 1,000,000. */
  readonly messagesMax?: number | undefined
  /**
   * If true, each published message is a separate job, and its id may be reused after that job has finished. Message
   * statuses and the inbox's duplicate check distinguish jobs that have the same id, and the status of every message is
   * tracked. The setting is stored with the topic. Default: the stored setting, or false for a new topic.
   */
  readonly reusesIds?: boolean | undefined
}

export interface RunOptions extends Optional<ConsumerLimits> {
  /** The consumer group that this consumer belongs to. Default: 'default'. */
  readonly group?: string | undefined
  /** The number of messages per partition to hold in memory. Default: tuned from measurements, up to `prefetchMax`. */
  readonly prefetch?: number | undefined
}

export interface Producer {
  /**
   * Publishes a message, and resolves when it is durable.
   *
   * ```ts
   * // After an error, publish again with the same id.
   * await queue.producer.publish('orders', { sku: 'tea', buyer: 'ann' }, { key: 'ann', id: 'order-1' })
   * await queue.producer.publish('reminders', { buyer: 'ann' }, { delay: 60_000 })
   * ```
   *
   * Messages with the same key keep the order in which they were published.
   */
  publish(topic: string, message: unknown, options?: PublishOptions): Promise<Published>
}

export interface Consumer {
  /**
   * Starts a consumer that passes one message to each handler call.
   *
   * ```ts
   * await queue.consumer.run<{ buyer: string }>(
   *   'orders',
   *   async ({ value, signal }) => {
   *     if (value.buyer === '') throw new Unprocessable('nobody to mail') // a dead letter without retries
   *     await sendMail(value.buyer, { signal })
   *   },
   *   { group: 'mail', concurrency: 20 },
   * )
   * ```
   *
   * Messages with the same key are handled in order, and different keys are handled concurrently. A message is
   * acknowledged when its handler returns, and retried when the handler throws.
   */
  run<T = unknown>(topic: string, handler: (delivery: Delivery<T>) => unknown, options?: RunOptions): Promise<Consumption>
  /**
   * Starts a consumer that passes up to `batch` messages to each handler call.
   *
   * ```ts
   * await queue.consumer.runBatch<{ buyer: string }>(
   *   'orders',
   *   (deliveries) => sendMails(deliveries.map(({ value }) => value.buyer)),
   *   { group: 'mail', batch: 100 },
   * )
   * ```
   *
   * If a batch fails, its messages are retried one by one.
   */
  runBatch<T = unknown>(topic: string, handler: (deliveries: readonly Delivery<T>[]) => unknown, options?: RunOptions): Promise<Consumption>
}

export interface Queue extends AsyncDisposable {
  readonly engine: QueueEngine
  readonly producer: Producer
  readonly consumer: Consumer
  /**
   * Creates a topic, or opens an existing topic and adds any new groups.
   *
   * ```ts
   * // Each group receives every message.
   * const topic = await queue.declare('orders', { partitions: 16, groups: ['billing', 'mail'] })
   * console.log(await topic.groups())
   * ```
   */
  declare(name: string, options?: DeclareOptions): Promise<TopicAdmin>
  /** Opens an existing topic. Rejects with 'topic-unknown' if the topic does not exist. */
  topic(name: string): Promise<TopicAdmin>
  topics(): Promise<string[]>
  /**
   * Publishes a message at each time that matches a cron expression.
   *
   * ```ts
   * await queue.schedule('nightly', {
   *   cron: '0 3 * * *',
   *   timezone: 'Europe/Berlin',
   *   topic: 'reports',
   *   message: { kind: 'sales' },
   * })
   * ```
   *
   * Call this method in every process: each message is still published only once. If scheduled times pass while no
   * process is running, the next process to start catches up with one message. Rejects with 'option-invalid' if the
   * schedule is not valid.
   */
  schedule(name: string, schedule: Schedule): Promise<void>
  /** Returns the queue depth and message age for each group of every topic that this queue has declared or used. */
  counts(): Promise<GroupCounts[]>
  /** Closes the consumers gracefully, waits for the messages that are in flight to the engine, and then closes the engine. */
  close(): Promise<void>
}

/**
 * Creates a message queue on the given engine.
 *
 * ```ts
 * const queue = createQueue({ engine: sqliteQueue({ file: './data/queue.sqlite' }) })
 * await queue.declare('orders')
 *
 * await queue.consumer.run<{ buyer: string }>('orders', ({ value }) => sendMail(value.buyer))
 * await queue.producer.publish('orders', { buyer: 'ann' })
 * ```
 *
 * Throws 'option-invalid' or 'option-unknown' for bad options.
 */
export function createQueue(options: QueueOptions): Queue {
  return new MessageQueue(options)
}

const queueOptionNames = [...Object.keys(queueLimitTable), 'engine', 'onFull', 'onError', 'random']
const runOptionNames = [...Object.keys(consumerLimitTable), 'group', 'prefetch']
const declareOptionNames = [...Object.keys(topicLimitTable), 'groups', 'reusesIds']
/** A placeholder that is used to build a message before its topic is open. */
const unopenedTopic = { partitions: 1 }

interface OpenedTopic {
  readonly topic: QueueTopic
  readonly producer: TopicProducer
}

class MessageQueue implements Queue {
  readonly engine: QueueEngine
  readonly producer: Producer
  readonly consumer: Consumer
  readonly #options: QueueOptions
  readonly #limits: QueueLimits
  readonly #onFull: OnFull
  readonly #topics = new Map<string, Promise<OpenedTopic>>()
  /** A topic keeps its first producer, because the messages of a second producer could overtake those of the first. */
  readonly #opened = new Map<string, OpenedTopic>()
  readonly #lifetime = new Lifetime(queueClosed)
  /** This lifetime ends when the engine has been closed. */
  readonly #engineLifetime = new Lifetime(queueClosed)
  readonly #consumptions = new Set<Consumption>()
  readonly #schedules: Schedules
  readonly #depthPoller = new DepthPoller()

  constructor(options: QueueOptions) {
    if (isLog(options?.engine))
      throw new HeadraceError(
        'option-invalid',
        'createQueue does not run on Kafka or RocketMQ. Pass the log to defineApp as the queue option, or to startOutboxRelay.',
      )
    if (typeof options?.engine?.declare !== 'function')
      throw new HeadraceError('option-invalid', 'createQueue needs an engine, such as sqliteQueue({ file }).')
    // A user who simply removed this option would leave stored messages behind.
    if ('companion' in options)
      throw new HeadraceError(
        'option-unknown',
        "createQueue has no option 'companion'. The companion may still store delayed messages: forward them as docs/operate/upgrading.md shows, and remove the option.",
        { details: { option: 'companion' } },
      )
    checkNames('createQueue', options, queueOptionNames)
    const { onFull = 'refuse', engine } = options
    if (onFull !== 'refuse' && onFull !== 'wait') throw new HeadraceError('option-invalid', "onFull must be 'refuse' or 'wait'.")
    this.#options = options
    this.#limits = checkQueueLimits(options)
    this.#onFull = onFull
    this.engine = engine
    const onError = (error: HeadraceError): void => notifyError(options.onError, error)
    this.#schedules = new Schedules({
      append: (...due) => this.#appendDue(...due),
      onError,
    })
    this.#lifetime.onClose(
      listen('headrace:queue-look', ({ add }) => {
        for (const [name, entry] of this.#topics)
          add(
            engine.engine,
            this.#depthPoller.poll(name, () => this.#countsOf(entry)),
          )
      }),
    )
    offerDeadMessages(this.#lifetime, engine, () => [...this.#opened.values()].map(({ topic }) => topic))
    this.producer = { publish: (topic, message, publishing) => this.#publish(topic, message, publishing) }
    this.consumer = {
      run: (topic, handler, runOptions = {}) =>
        this.#run(topic, ([delivery]) => handler(delivery as Delivery<never>), { ...runOptions, batch: 1 }),
      runBatch: (topic, handler, runOptions = {}) =>
        this.#run(topic, (deliveries) => handler(deliveries as readonly Delivery<never>[]), runOptions),
    }
  }

  async declare(name: string, options: DeclareOptions = {}): Promise<TopicAdmin> {
    this.#lifetime.throwIfClosed()
    checkNames(`The topic '${name}'`, options, declareOptionNames)
    const { groups = [defaultGroup], reusesIds } = options
    const { partitions, messagesMax } = checkBounds(topicLimitTable, options)
    const topic = await this.engine.declare({ name, partitions, groups, messagesMax, reusesIds })
    if (reusesIds === true && topic.reusesIds === undefined)
      throw new HeadraceError('queue-unsupported', `The engine '${this.engine.engine}' cannot reuse ids.`)
    // Let the publishers that wait for this topic continue first. A second attempt to open it may start in the meantime.
    let opening: Promise<OpenedTopic> | undefined
    while (opening !== this.#topics.get(name)) {
      opening = this.#topics.get(name)
      await opening?.catch(() => null)
    }
    this.#lifetime.throwIfClosed()
    this.#topics.set(name, Promise.resolve(this.#register(name, topic)))
    return createTopicAdmin(topic)
  }

  async topic(name: string): Promise<TopicAdmin> {
    return createTopicAdmin((await this.#getOrOpen(name)).topic)
  }

  topics(): Promise<string[]> {
    return this.engine.topics()
  }

  async schedule(name: string, schedule: Schedule): Promise<void> {
    this.#lifetime.throwIfClosed()
    await this.#schedules.add(name, schedule)
  }

  async counts(): Promise<GroupCounts[]> {
    const counts: GroupCounts[] = []
    // Query the topics one at a time, so that monitoring does not use up all connections to the engine.
    for (const entry of [...this.#topics.values()]) counts.push(...(await this.#countsOf(entry)))
    return counts
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => this.#close())
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  async #close(): Promise<void> {
    this.engine.endUpgrade?.()
    try {
      await Promise.all([this.#schedules.close(), ...[...this.#consumptions].map((each) => each.close())])
    } finally {
      await Promise.allSettled(this.#topics.values())
      await Promise.all([...this.#opened.values()].map(({ producer }) => producer.close()))
      await this.engine.close().finally(() => this.#engineLifetime.end())
    }
  }

  #publish(name: string, value: unknown, options: PublishOptions = {}): Promise<Published> {
    const publishing = this.#publishWhenOpen(name, value, options)
    const signal = options?.signal
    // An open topic's producer handles the signal itself. A publish in a transaction must not return early on an abort,
    // because its statement could then run after the transaction has ended.
    if (!(signal instanceof AbortSignal) || this.#opened.has(name) || options.transaction !== undefined) return publishing
    return withAbort(publishing, signal, (): never => {
      throw signal.reason
    })
  }

  async #publishWhenOpen(name: string, value: unknown, options: PublishOptions): Promise<Published> {
    this.#lifetime.throwIfClosed()
    const opened = this.#opened.get(name)
    try {
      // Serialize before the first `await`, because the caller may modify the value as soon as `publish` has returned.
      let message = newMessage(value, options, opened?.topic ?? unopenedTopic, this.#limits.messageBytesMax, Date.now())
      const { signal, transaction } = options
      const { topic, producer } = await this.#getOrOpen(name)
      if (opened === undefined) message = { ...message, partition: partitionOfMessage(message.key, topic, message.headers) }
      message = withJobIdentity(message, topic)
      if (signal !== undefined) signal.throwIfAborted()
      if (transaction === undefined) return await producer.publish(message, signal)
      return await publishInTransaction(transaction, topic, message)
    } catch (error) {
      // An aborted publish is not refused. Unknown topics are skipped, so that their names do not become metric labels.
      if (HeadraceError.is(error) && this.#opened.has(name))
        publish('headrace:queue-publish', () => ({
          topic: name,
          event: 'refused',
          messages: 1,
          duplicates: 0,
          waitMs: null,
          code: error.code,
        }))
      throw error
    }
  }

  async #appendDue(
    name: string,
    at: Date,
    { topic, message, cron: _, timezone: __, ...publishing }: Schedule,
    rule: ScheduleRule,
  ): Promise<void> {
    const { topic: entry } = await this.#getOrOpen(topic)
    const options = { ...publishing, id: `${name}@${at.toISOString()}` }
    const due = newMessage(message, options, entry, this.#limits.messageBytesMax, Date.now())
    await entry.appendDue(name, at.getTime(), withJobIdentity(due, entry, 'due'), rule)
  }

  async #run(name: string, handler: BatchHandler, options: RunOptions): Promise<Consumption> {
    this.#lifetime.throwIfClosed()
    checkNames('run', options, runOptionNames)
    const { group = defaultGroup, prefetch } = options
    checkQueueName('group', group)
    const limits = checkConsumerLimits(options)
    if (prefetch !== undefined) checkBounds({ prefetch: consumerLimitTable.prefetchMax }, { prefetch })
    const { topic } = await this.#getOrOpen(name)
    // Report an unknown group immediately. Otherwise, only the consumer's background loops would detect it later.
    if (!(await topic.groups()).includes(group)) throw groupUnknown(name, group)
    // A `close()` during the awaits above would not close this consumer.
    this.#lifetime.throwIfClosed()
    const { random = Math.random, onError } = this.#options
    const consumption = new Consumption({
      topic,
      group,
      limits,
      prefetch,
      handler,
      random,
      engineLife: this.#engineLifetime,
      onError: (error) => notifyError(onError, error),
    })
    this.#consumptions.add(consumption)
    detach(consumption.ended.then(() => this.#consumptions.delete(consumption)))
    return consumption
  }

  async #countsOf(entry: Promise<OpenedTopic>): Promise<GroupCounts[]> {
    const topic = (await entry.catch(() => null))?.topic
    if (topic === undefined) return []
    const counts: GroupCounts[] = []
    for (const group of await topic.groups())
      counts.push({ topic: topic.name, group, paused: await topic.isPaused(group), partitions: await topic.counts(group) })
    return counts
  }

  #getOrOpen(name: string): Promise<OpenedTopic> {
    let entry = this.#topics.get(name)
    if (entry === undefined) {
      const opening = this.#open(name)
      entry = opening
      this.#topics.set(name, opening)
      opening.catch(() => {
        // Do not cache the failure, because the topic may be declared later.
        if (this.#topics.get(name) === opening) this.#topics.delete(name)
      })
    }
    return entry
  }

  async #open(name: string): Promise<OpenedTopic> {
    const topic = await this.engine.open(name)
    return this.#opened.get(name) ?? this.#register(name, topic)
  }

  #register(name: string, topic: QueueTopic): OpenedTopic {
    const entry = { topic, producer: this.#opened.get(name)?.producer ?? new TopicProducer(topic, this.#limits, this.#onFull) }
    this.#opened.set(name, entry)
    return entry
  }
}

async function publishInTransaction(transaction: unknown, topic: QueueTopic, message: NewMessage): Promise<Published> {
  if (topic.appendWithin === undefined)
    throw new HeadraceError(
      'queue-unsupported',
      'Only a queue on PostgreSQL publishes within a transaction of yours. Write the message with addToOutbox: a relay publishes it after the commit.',
    )
  const [result] = await topic.appendWithin(transaction, [message])
  if (result === 'full') throw topicFull(topic.name)
  return { id: message.id, duplicate: result === 'duplicate' }
}
