/**
 * Reads the part of one RocketMQ topic that is stored on one broker, as an ordered consumer group. A message has these
 * states:
 *
 *   waiting ── receive ──> delivered ── acknowledge ──> done
 *      ^────── invisibleMs ────┘
 *
 * A queue delivers no new messages until all of its delivered messages are acknowledged or redelivered.
 *
 * The lane of a message is its queue, not its message group. The reason is that a restarted broker applies an
 * acknowledgement to all earlier messages of the queue as well.
 */
import * as client from 'rocketmq-client-nodejs/dist/util/index.js'
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import service from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/service_pb.js'
import { grpcStatus } from '../../../connections/grpc.ts'
import { checkStatus, type Route, type Session } from '../../../connections/rocketmq/session.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import type { LogEntry, LogMessage } from '../contract.ts'
import { toLogMessage, nameInRocketmq } from './message.ts'
import { laneOf, type Positions } from './positions.ts'
import { RedeliveryHorizon } from './redelivery-horizon.ts'

const { Code } = definition

/** The maximum that a broker returns in one response. */
const messagesMax = 32
/** The lowest value that a proxy accepts by default. */
const longPollMs = 5_000
/** A proxy drops a consumer that has not announced itself for two minutes. */
const joinEveryMs = 10_000

export interface BrokerTopicOptions {
  readonly topics: readonly string[]
  readonly group: string
  readonly invisibleMs: number
  readonly positions: Positions
}

export interface Delivery extends LogEntry {
  readonly brokerTopic: BrokerTopic
  /** Identifies the message by its queue, offset and message id. The name is the same for every delivery of the message. */
  readonly name: string
  readonly queue: number
  readonly messageId: string
  /** The time at which the broker stored the message, as a value of `performance.now()`. */
  readonly waitingSince: number
  /** The receipt handle of the latest delivery. Only that delivery can be acknowledged. */
  handle: string
}

export class BrokerTopic {
  route: Route
  readonly #session: Session
  readonly #options: BrokerTopicOptions
  readonly #topic: string
  readonly #horizon: RedeliveryHorizon
  /** The key is `Delivery.name`. The map holds at most `messagesMax` messages per queue. */
  readonly #unacknowledged = new Map<string, Delivery>()
  #joinedAt = Number.NEGATIVE_INFINITY
  /** The age of the oldest message in the last response. It keeps the lag steady between an acknowledgement and the next response. */
  #receivedAgeMs = 0

  constructor(session: Session, options: BrokerTopicOptions, topic: string, route: Route) {
    this.route = route
    this.#session = session
    this.#options = options
    this.#topic = topic
    this.#horizon = new RedeliveryHorizon(options.invisibleMs + longPollMs, performance.now())
  }

  get settledAt(): number {
    return this.#horizon.at(this.#queues)
  }

  get lagMs(): number {
    const now = performance.now()
    return [...this.#unacknowledged.values()].reduce((ms, { waitingSince }) => Math.max(ms, now - waitingSince), this.#receivedAgeMs)
  }

  /**
   * Registers with the proxy. Returns the number of deliveries after which the group stops retrying a message. Throws
   * if the group is not configured for ordered delivery.
   */
  async join(): Promise<number> {
    const { topics, group } = this.#options
    const subscription = new definition.Subscription().setGroup(client.createResource(group))
    for (const topic of topics) subscription.addSubscriptions().setTopic(resourceOf(topic)).setExpression(matchAllFilter())
    const settings = new definition.Settings().setClientType(definition.ClientType.SIMPLE_CONSUMER).setSubscription(subscription)
    const request = new service.TelemetryCommand().setSettings(settings)
    const call = { method: 'Telemetry', request, responseType: service.TelemetryCommand }
    const responses = await this.#session.call(this.route.proxies, call).catch((error: unknown) => {
      throw fieldOf(fieldOf(error, 'details'), 'grpc') === grpcStatus.invalidArgument ? unorderedGroupError(group) : error
    })
    const response = responses.find((each) => each.hasStatus())
    checkStatus(response?.getStatus(), `join the group '${group}'`)
    if (response?.getSettings()?.getSubscription()?.getFifo() !== true) throw unorderedGroupError(group)
    this.#joinedAt = performance.now()
    return response.getSettings()?.getBackoffPolicy()?.getMaxAttempts() ?? 0
  }

  /**
   * Returns the next messages, except redeliveries of messages that were already returned and still await
   * acknowledgement. Calls must not overlap.
   */
  async receive(): Promise<Delivery[]> {
    try {
      if (performance.now() - this.#joinedAt > joinEveryMs) await this.join()
      return await this.#receive()
    } catch (error) {
      // Register again before the next request, which may reach a restarted proxy or a different proxy.
      this.#joinedAt = Number.NEGATIVE_INFINITY
      this.#horizon.recordFailure(performance.now())
      throw error
    }
  }

  /** Never rejects. */
  async acknowledge(deliveries: readonly Delivery[]): Promise<void> {
    const request = new service.AckMessageRequest().setGroup(client.createResource(this.#options.group)).setTopic(resourceOf(this.#topic))
    for (const { messageId, handle } of deliveries) request.addEntries().setMessageId(messageId).setReceiptHandle(handle)
    const sent = new Set(deliveries.map(({ handle }) => handle))
    const call = { method: 'AckMessage', request, responseType: service.AckMessageResponse }
    const [response] = await this.#session.call(this.route.proxies, call).catch(() => [])
    if (response?.getStatus()?.getCode() !== Code.OK) this.#horizon.recordFailure(performance.now())
    for (const { name, handle } of deliveries) if (sent.has(handle)) this.#unacknowledged.delete(name)
    const redelivered = deliveries.filter(({ handle }) => !sent.has(handle))
    if (redelivered.length > 0) await this.acknowledge(redelivered)
  }

  get #name(): string {
    return `${nameInRocketmq(this.#topic)}/${this.route.broker}`
  }

  get #queues(): number[] {
    return this.route.queues.map((queue) => queue.getId())
  }

  async #receive(): Promise<Delivery[]> {
    const { group, invisibleMs } = this.#options
    // The proxy reads from all queues of the broker, regardless of which queue the request names.
    const request = new service.ReceiveMessageRequest()
      .setGroup(client.createResource(group))
      .setMessageQueue(this.route.queues[0])
      .setFilterExpression(matchAllFilter())
      .setBatchSize(messagesMax)
      .setInvisibleDuration(client.createDuration(invisibleMs))
      .setLongPollingTimeout(client.createDuration(longPollMs))
    const startedAt = performance.now()
    const busy = new Set([...this.#unacknowledged.values()].map(({ queue }) => queue))
    const call = { method: 'ReceiveMessage', request, responseType: service.ReceiveMessageResponse, holdMs: longPollMs }
    const responses = await this.#session.call(this.route.proxies, call)
    const status = responses.findLast((each) => each.hasStatus())?.getStatus()
    if (status?.getCode() !== Code.MESSAGE_NOT_FOUND)
      checkStatus(status, `read the topic '${nameInRocketmq(this.#topic)}' as the group '${group}'`)
    const messages = responses.flatMap((each) => each.getMessage() ?? [])
    // Compute the age of the messages from RocketMQ's timestamps only, so that the local clock does not matter.
    const now = msOf(responses.find((each) => each.hasDeliveryTimestamp())?.getDeliveryTimestamp()) ?? Date.now()
    const systemProperties = messages.flatMap((message) => message.getSystemProperties() ?? [])
    const ages = new Map(systemProperties.map((system) => [system.getQueueId(), now - (msOf(system.getStoreTimestamp()) ?? 0)]))
    this.#receivedAgeMs = Math.max(0, ...systemProperties.map((system) => now - (msOf(system.getStoreTimestamp()) ?? now)))
    this.#horizon.recordReceive(this.#queues, { startedAt, busy, ages, hadCapacity: messages.length < messagesMax })
    this.#options.positions.recordRead(this.#name, Date.now())
    return messages.flatMap((message) => this.#deliver(message, toLogMessage(this.#topic, this.#queueName(message), message), now) ?? [])
  }

  #queueName(message: definition.Message): string {
    return `${this.#name}/${message.getSystemProperties()?.getQueueId()}`
  }

  #deliver(message: definition.Message, converted: LogMessage, deliveredAt: number): Delivery | null {
    const system = message.getSystemProperties() ?? new definition.SystemProperties()
    const [queue, messageId, handle] = [system.getQueueId(), system.getMessageId(), system.getReceiptHandle() ?? '']
    const name = `${queue} ${system.getQueueOffset()} ${messageId}`
    const known = this.#unacknowledged.get(name)
    if (known !== undefined) {
      known.handle = handle
      return null
    }
    const [offset, storedAt] = [system.getQueueOffset() ?? 0, msOf(system.getStoreTimestamp()) ?? 0]
    const arrival = { queue: this.#queueName(message), offset, storedAt, groupOffset: groupOffsetOf(handle, offset) }
    const position = this.#options.positions.advance(arrival)
    if (position === null) return null
    const delivery = {
      lane: laneOf(arrival.queue),
      position,
      message: converted,
      brokerTopic: this,
      name,
      queue,
      messageId,
      waitingSince: performance.now() - (deliveredAt - storedAt),
      handle,
    }
    this.#unacknowledged.set(name, delivery)
    return delivery
  }
}

/**
 * Apache RocketMQ begins a receipt handle with the offset that the consumer group had when the request arrived. The
 * protocol does not specify this format, so any other handle yields the offset of the message itself.
 */
const groupOffsetOf = (handle: string, offset: number): number => Math.min(offset, Number(/^(\d+) \d{13} /.exec(handle)?.[1] ?? offset))

const resourceOf = (topic: string): definition.Resource => client.createResource(nameInRocketmq(topic))

const matchAllFilter = (): definition.FilterExpression =>
  new definition.FilterExpression().setType(definition.FilterType.TAG).setExpression('*')

const msOf = (timestamp: { toDate(): Date } | undefined): number | undefined => timestamp?.toDate().getTime()

/** A missing group has the same error, because by default a broker creates a missing group as unordered. */
const unorderedGroupError = (group: string): HeadraceError =>
  new HeadraceError(
    'engine-refused',
    `The RocketMQ group '${group}' is missing or does not preserve order. Create it with mqadmin updateSubGroup and -o true -r 1000000.`,
  )
