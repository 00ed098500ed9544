/**
 * Defines the names and arguments of a topic's queues and exchanges. All of them are durable, and all queues except the
 * status stream are quorum queues. Queues are deleted only by `upgrade.ts`.
 *
 * | name | purpose |
 * |---|---|
 * | `headrace:T` (exchange, direct) | Accepts messages. The routing key is the name of the partition. |
 * | `headrace:T` (queue) | Always empty. Its x-max-length is the number of partitions, so the broker refuses a declaration with a different number. Its consumer holds the lock for inspecting the topic's queues (`inspection/inspection-lock.ts`). |
 * | `headrace:T:declared` (exchange) | Created last, so its existence proves that a declaration has finished, with all of its groups. |
 * | `headrace:T:first-format` (exchange) | Exists if the topic was created in the first release's format, and keeps that format's key hash. |
 * | `headrace:T:reuses-ids` (exchange) | Exists if the topic was declared with `reusesIds`. |
 * | `headrace:T:in` | The intake queue. Any client can publish here, and Headrace computes the partition from the key. |
 * | `headrace:T:wait:MS` | Delayed messages. Each message moves to the intake queue after MS milliseconds (`delay-queues.ts`). |
 * | `headrace:T:G:N` | The messages of partition N for group G, with a single active consumer. |
 * | `headrace:T:G:N:lease` | The lease on partition N for group G (`leases/lease-token.ts`). |
 * | `headrace:T:G:shared`, `…:shared-high`, `…:shared-low` | Messages without a key for group G, shared by all of its consumers. |
 * | `headrace:T:G:again` | Messages without a key that were interrupted by more than one crash. Each consumer holds one at a time. |
 * | `headrace:T:G:dead` | The dead letters of group G. |
 * | `headrace:T:in:evicted`, `headrace:T:G:dead:evicted` | Messages that a policy evicted from the intake queue or the dead letters, until they are restored (`evicted-messages.ts`). |
 * | `headrace:T:status` | A stream with the statuses of tracked messages (`status/status-log.ts`). |
 *
 * The queue `headrace:schedule:S` stores when schedule S was last due, in the same way as a lease queue stores attempt
 * counts.
 *
 * The broker merges the operator's policies with a queue's arguments, and the lower limit wins. Every queue that holds
 * user messages is therefore *guarded*: it refuses new messages when it is full, and its evicted messages go to another
 * queue. Queues from earlier releases are not guarded, and are used unchanged.
 *
 * Topic and group names cannot contain a colon.
 */
import type { Channel } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { partitionName, partitionsDiffer, type TopicOptions } from '../contract.ts'
import { allPartitions } from '../partition.ts'
import { brokerCall, withChannel } from './channel-calls.ts'
import type { RabbitmqConnection } from './connection.ts'
import { brokerReasonOf, replyCode } from './errors.ts'
import type { ResolvedOptions } from './options.ts'

/** Effectively unlimited. Every stop of a consumer counts as a redelivery, and RabbitMQ 4's default limit is only 20. */
const deliveriesMax = 2_000_000_000

export const exchangeName = (topic: string): string => `headrace:${topic}`
export const definitionName = (topic: string): string => exchangeName(topic)
export const declaredName = (topic: string): string => `headrace:${topic}:declared`
export const firstFormatName = (topic: string): string => `headrace:${topic}:first-format`
export const reusesIdsName = (topic: string): string => `headrace:${topic}:reuses-ids`
export const intakeName = (topic: string): string => `headrace:${topic}:in`
/**
 * The prefix of the names of a topic's queues, except for the queue that stores the number of partitions. In the name
 * of a group's queue, the prefix is followed by the group name and a colon.
 */
export const queuePrefix = (topic: string): string => `headrace:${topic}:`
export const partitionQueueName = (topic: string, group: string, partition: number): string =>
  `headrace:${topic}:${group}:${partitionName(partition)}`
export const againQueueName = (topic: string, group: string): string => `headrace:${topic}:${group}:again`
export const scheduleName = (schedule: string): string => `headrace:schedule:${schedule}`
export const delayQueueName = (topic: string, ms: number): string => `headrace:${topic}:wait:${ms}`
export const leaseName = (topic: string, group: string, partition: number): string => `headrace:${topic}:${group}:${partition}:lease`
export const statusStreamName = (topic: string): string => `headrace:${topic}:status`
export const deadLetterQueueName = (topic: string, group: string): string => `headrace:${topic}:${group}:dead`
export const evictedQueueName = (queue: string): string => `${queue}:evicted`
export const hasEvictedQueue = (queue: string): boolean => /:(in|dead)$/.test(queue)

/** An inspection of the intake must use the same prefetch as its consumers, or the messages could be reordered. */
export const intakePrefetch = 1_000

/** How long a message stays in each of the delay queues. */
export const delayStepsMs = [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 100_000_000, 1_000_000_000]

const singleActiveConsumer = { 'x-single-active-consumer': true }

/** The broker moves evicted messages with confirms (at least once) only if the queue refuses messages when it is full. */
const guardArguments = (evictsTo: string): Record<string, string> => ({
  'x-overflow': 'reject-publish',
  'x-dead-letter-strategy': 'at-least-once',
  'x-dead-letter-exchange': '',
  'x-dead-letter-routing-key': evictsTo,
})

/** Describes a queue that stores user messages until they are consumed. */
export interface QueueSpec {
  readonly name: string
  readonly evictsTo: string
  readonly isOrdered: boolean
  /** The routing key with which the queue is bound to its topic's exchange. */
  readonly routingKey?: string
}

export const intakeOf = (topic: string): QueueSpec => ({
  name: intakeName(topic),
  evictsTo: evictedQueueName(intakeName(topic)),
  isOrdered: true,
})

/** Returns the queues of a consumer group, in the order in which they are created. */
export function queuesOf(topic: string, group: string, partitions: number): QueueSpec[] {
  const dead = deadLetterQueueName(topic, group)
  return [
    { name: againQueueName(topic, group), evictsTo: dead, isOrdered: false },
    ...allPartitions(partitions).map((partition) => ({
      name: partitionQueueName(topic, group, partition),
      evictsTo: dead,
      isOrdered: partition >= 0,
      routingKey: partitionName(partition),
    })),
    // The dead letter queue is created last, because a new quorum queue briefly has no leader. That is harmless only for the dead
    // letter queue, which other processes do not start consuming right away.
    { name: dead, evictsTo: evictedQueueName(dead), isOrdered: false },
  ]
}

/**
 * Creates the missing queues and exchanges of a topic, and returns true if all of its queues are guarded. The order of
 * creation lets `hasFirstFormat` detect the format, even if the declaration is interrupted at any point.
 */
export function declareTopic(
  connection: RabbitmqConnection,
  options: ResolvedOptions,
  { name, partitions, groups, reusesIds }: Omit<TopicOptions, 'messagesMax'>,
  isFirstFormat: boolean,
): Promise<boolean> {
  return withChannel(connection, options, async (channel) => {
    await declareDefinition(channel, options, name, partitions)
    await declareExchange(channel, options, exchangeName(name))
    if (isFirstFormat) await declareExchange(channel, options, firstFormatName(name))
    const mark = reusesIdsName(name)
    if (reusesIds === true) await declareExchange(channel, options, mark)
    if (reusesIds === false) await brokerCall(options, `deleting exchange '${mark}'`, channel.deleteExchange(mark))
    for (const ms of delayStepsMs)
      await declareQueue(channel, options, delayQueueName(name, ms), { 'x-message-ttl': ms, ...guardArguments(intakeName(name)) })
    let areGuarded = true
    for (const queues of [[intakeOf(name)], ...groups.map((group) => queuesOf(name, group, partitions))]) {
      // Guess that each queue is guarded if the previous queue is. Every wrong guess writes an error to the broker's log.
      let isGuarded = true
      for (const queue of queues) {
        isGuarded = await declareGuardedOrLegacy(connection, options, queue, isGuarded)
        areGuarded &&= isGuarded
        await bindQueue(channel, options, name, queue)
      }
    }
    await declareExchange(channel, options, declaredName(name))
    return areGuarded
  })
}

/** Returns true if the queue is guarded. A missing queue is created as guarded if `guess` is true. */
export async function declareGuardedOrLegacy(
  connection: RabbitmqConnection,
  options: ResolvedOptions,
  queue: QueueSpec,
  guess = true,
): Promise<boolean> {
  const declareAs = async (isGuarded: boolean): Promise<boolean> => {
    await withChannel(connection, options, (channel) => declareMessageQueue(channel, options, queue, isGuarded))
    return isGuarded
  }
  const isMismatch = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'topic-differs'
  try {
    return await declareAs(guess)
  } catch (first) {
    if (!isMismatch(first)) throw first
    return declareAs(!guess).catch((second: unknown) => {
      // If the queue matches neither set of arguments, throw the error that describes the current arguments.
      throw guess && isMismatch(second) ? first : second
    })
  }
}

export async function declareMessageQueue(channel: Channel, options: ResolvedOptions, queue: QueueSpec, isGuarded = true): Promise<void> {
  const { name, evictsTo, isOrdered } = queue
  if (hasEvictedQueue(name)) await declareEvicted(channel, options, name)
  await declareQueue(channel, options, name, { ...(isOrdered && singleActiveConsumer), ...(isGuarded && guardArguments(evictsTo)) })
}

export const declareEvicted = (channel: Channel, options: ResolvedOptions, queue: string): Promise<void> =>
  declareQueue(channel, options, evictedQueueName(queue), guardArguments(queue))

export async function bindQueue(channel: Channel, options: ResolvedOptions, topic: string, { name, routingKey }: QueueSpec): Promise<void> {
  if (routingKey !== undefined)
    await brokerCall(options, `binding queue '${name}'`, channel.bindQueue(name, exchangeName(topic), routingKey))
}

export const declareExchange = (channel: Channel, options: ResolvedOptions, exchange: string): Promise<void> =>
  awaitDeclaration(
    options,
    `exchange '${exchange}'`,
    'a durable direct exchange',
    channel.assertExchange(exchange, 'direct', { durable: true }),
  )

/**
 * Declares the queue that stores a topic's number of partitions. If the topic already has a different number, throws
 * 'topic-differs' with that number.
 */
export const declareDefinition = (channel: Channel, options: ResolvedOptions, topic: string, partitions: number): Promise<void> =>
  declareQueue(channel, options, definitionName(topic), { 'x-max-length': partitions }, (current) =>
    partitionsDiffer(topic, current, partitions),
  )

/** The number of bytes that the broker retains in the status stream. */
export const statusLogBytes = 16 * 1024 ** 2

/** The broker truncates the stream in whole segment files. */
export async function declareStatuses(channel: Channel, options: ResolvedOptions, topic: string): Promise<void> {
  const limits = { 'x-max-length-bytes': statusLogBytes, 'x-stream-max-segment-size-bytes': statusLogBytes / 4 }
  const work = channel.assertQueue(statusStreamName(topic), { durable: true, arguments: { 'x-queue-type': 'stream', ...limits } })
  await awaitDeclaration(options, `queue '${statusStreamName(topic)}'`, `a stream of ${statusLogBytes} bytes`, work)
}

export const declareLease = (channel: Channel, options: ResolvedOptions, queue: string): Promise<void> =>
  declareQueue(channel, options, queue, singleActiveConsumer)

async function declareQueue(
  channel: Channel,
  options: ResolvedOptions,
  queue: string,
  args: Readonly<Record<string, unknown>>,
  lengthDiffers?: (current: number) => HeadraceError,
): Promise<void> {
  const needed = { 'x-queue-type': 'quorum', 'x-delivery-limit': deliveriesMax, ...args }
  const work = channel.assertQueue(queue, { durable: true, arguments: needed })
  const shape = `a durable quorum queue with ${Object.entries(needed)
    .map(([name, value]) => `${name}=${value}`)
    .join(', ')}`
  await awaitDeclaration(options, `queue '${queue}'`, shape, work, lengthDiffers)
}

async function awaitDeclaration(
  options: ResolvedOptions,
  what: string,
  shape: string,
  work: Promise<unknown>,
  lengthDiffers?: (current: number) => HeadraceError,
): Promise<void> {
  const translated = work.catch((error: unknown) => {
    const reason = brokerReasonOf(errorMessage(error))
    if (replyCode(error) !== 406 || !/inequivalent|not equivalent/.test(reason)) throw error
    const length = /x-max-length.*current is '(\d+)'/.exec(reason)?.[1]
    if (length !== undefined && lengthDiffers !== undefined) throw lengthDiffers(Number(length))
    throw topicDiffersError(options, what, shape, reason)
  })
  await brokerCall(options, `declaring ${what}`, translated)
}

function topicDiffersError(options: ResolvedOptions, what: string, shape: string, reason: string): HeadraceError {
  const where = `RabbitMQ at ${options.target.address}`
  const why = options.target.redact(reason.replace(/^PRECONDITION_FAILED - /, ''))
  return new HeadraceError(
    'topic-differs',
    `The ${what} on ${where} already exists with different settings: ${why}. It must be ${shape}. Nothing was changed. Move its messages elsewhere and delete it, or use a topic of another name.`,
  )
}
