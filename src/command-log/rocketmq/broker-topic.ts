/**
 * What one broker has of one topic, as an ordered group reads it:
 *
 *   waits ── receive ──> given ── acknowledge ──> gone
 *     ^────── invisibleMs ──┘
 *
 * A queue gives nothing more until all that it has given is acknowledged, or has come again.
 * The lane of a message is its queue, not its message group: a broker that has restarted
 * takes an acknowledgement for all earlier messages of the queue, too.
 */
import * as client from 'rocketmq-client-nodejs/dist/util/index.js'
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import service from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/service_pb.js'
import { grpcStatus } from '../../connections/grpc.ts'
import { checkStatus, type Route, type Session } from '../../connections/rocketmq/session.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown.ts'
import type { LogEntry } from '../contract.ts'
import { toLogMessage, nameInRocketmq } from './message.ts'
import { RedeliveryHorizon } from './redelivery-horizon.ts'

const { Code } = definition

/** Messages in one answer: the most that a broker gives. */
const messagesMax = 32
/** How long the proxy holds a call that finds nothing, in milliseconds: the least that it takes by default. */
const longPollMs = 5_000
/** A proxy forgets a consumer that has not spoken of itself for two minutes. */
const joinEveryMs = 10_000

export interface BrokerTopicOptions {
  readonly topics: readonly string[]
  readonly group: string
  readonly invisibleMs: number
}

export interface Delivery extends LogEntry {
  readonly brokerTopic: BrokerTopic
  /** The same at each delivery. */
  readonly name: string
  readonly queue: number
  readonly messageId: string
  /** Of the last delivery: only that can be acknowledged. */
  handle: string
}

export class BrokerTopic {
  route: Route
  readonly #session: Session
  readonly #options: BrokerTopicOptions
  readonly #topic: string
  readonly #horizon: RedeliveryHorizon
  /** By name. At most `messagesMax` of each queue. */
  readonly #unacknowledged = new Map<string, Delivery>()
  #joinedAt = Number.NEGATIVE_INFINITY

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

  /** Tells the proxy who reads. Answers after how many deliveries the group gives a message up. Throws for a group that keeps no order. */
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

  /** The next messages, without those that were given and wait for their acknowledgement. One call at a time. */
  async receive(): Promise<Delivery[]> {
    try {
      if (performance.now() - this.#joinedAt > joinEveryMs) await this.join()
      return await this.#receive()
    } catch (error) {
      // The next call may reach a proxy that has restarted, or another one.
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

  get #queues(): number[] {
    return this.route.queues.map((queue) => queue.getId())
  }

  async #receive(): Promise<Delivery[]> {
    const { group, invisibleMs } = this.#options
    // The proxy reads all queues of the broker, whichever is named.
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
    // By the clocks of RocketMQ alone.
    const now = msOf(responses.find((each) => each.hasDeliveryTimestamp())?.getDeliveryTimestamp()) ?? Date.now()
    const systemProperties = messages.flatMap((message) => message.getSystemProperties() ?? [])
    const ages = new Map(systemProperties.map((system) => [system.getQueueId(), now - (msOf(system.getStoreTimestamp()) ?? 0)]))
    this.#horizon.recordReceive(this.#queues, { startedAt, busy, ages, hadCapacity: messages.length < messagesMax })
    return messages.flatMap((message) => this.#deliver(message) ?? [])
  }

  #deliver(message: definition.Message): Delivery | null {
    const system = message.getSystemProperties() ?? new definition.SystemProperties()
    const [queue, messageId, handle] = [system.getQueueId(), system.getMessageId(), system.getReceiptHandle() ?? '']
    const name = `${queue} ${system.getQueueOffset()} ${messageId}`
    const known = this.#unacknowledged.get(name)
    if (known !== undefined) {
      known.handle = handle
      return null
    }
    const lane = `${nameInRocketmq(this.#topic)}/${this.route.broker}/${queue}`
    const delivery = {
      lane,
      position: '',
      message: toLogMessage(this.#topic, lane, message),
      brokerTopic: this,
      name,
      queue,
      messageId,
      handle,
    }
    this.#unacknowledged.set(name, delivery)
    return delivery
  }
}

const resourceOf = (topic: string): definition.Resource => client.createResource(nameInRocketmq(topic))

const matchAllFilter = (): definition.FilterExpression =>
  new definition.FilterExpression().setType(definition.FilterType.TAG).setExpression('*')

const msOf = (timestamp: { toDate(): Date } | undefined): number | undefined => timestamp?.toDate().getTime()

/** One error for both: by default a broker makes a missing group by itself, without order. */
const unorderedGroupError = (group: string): HeadraceError =>
  new HeadraceError(
    'engine-refused',
    `The RocketMQ group '${group}' is missing or does not preserve order. Create it with mqadmin updateSubGroup and -o true -r 1000000.`,
  )
