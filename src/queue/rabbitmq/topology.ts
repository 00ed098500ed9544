/**
 * The queues and exchanges of a topic, their names and arguments. All are
 * durable; all but the stream are quorum queues. Only `upgrade.ts` ever deletes a queue.
 *
 * | name | what |
 * |---|---|
 * | `headrace:T` (exchange, direct) | takes messages; the routing key is the name of the partition |
 * | `headrace:T` (queue) | holds nothing: its x-max-length is the number of partitions, which makes the broker refuse another. Its consumer has the turn to look (`inspection/inspection-lock.ts`) |
 * | `headrace:T:declared` (exchange) | takes nothing: it is made last, so where it is a declaration has ended, with all of its groups |
 * | `headrace:T:first-format` (exchange) | takes nothing: the topic was made in the first format, and keeps its hash of keys |
 * | `headrace:T:reuses-ids` (exchange) | takes nothing: the topic was declared with `reusesIds` |
 * | `headrace:T:in` | the intake: any client sends here, and the key is hashed for it |
 * | `headrace:T:wait:MS` | delayed messages; after so many milliseconds each goes to the intake (`delay-queues.ts`) |
 * | `headrace:T:G:N` | the messages of partition N for group G, with a single active consumer |
 * | `headrace:T:G:N:lease` | the lease of that partition (`leases/lease-token.ts`) |
 * | `headrace:T:G:shared`, `…:shared-high`, `…:shared-low` | the messages without a key for group G, for all of its consumers |
 * | `headrace:T:G:again` | those of them that died with their process more than once: each consumer has one at a time |
 * | `headrace:T:G:dead` | the dead letters of group G |
 * | `headrace:T:in:evicted`, `headrace:T:G:dead:evicted` | what a policy has taken out of these two, on its way back (`evicted-messages.ts`) |
 * | `headrace:T:status` | a stream: how messages stand that somebody follows (`status/status-log.ts`) |
 *
 * `headrace:schedule:S` keeps when the schedule S was last due, as a lease keeps tries.
 *
 * Policies of the operator join the arguments of a queue, and the lower limit wins. So
 * every queue with messages of the user is *guarded*: when it is full it refuses, and
 * what it evicts goes to another queue. Those of earlier releases are not, and are
 * used as they are.
 *
 * Names of topics and groups have no colon.
 */
import type { Channel } from 'amqplib'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { partitionName, partitionsDiffer, type TopicOptions } from '../contract.ts'
import { allPartitions } from '../partition.ts'
import { brokerCall, withChannel } from './channel-calls.ts'
import type { RabbitConnection } from './connection.ts'
import { brokerReasonOf, replyCode } from './errors.ts'
import type { ResolvedOptions } from './options.ts'

/**
 * How often a message may come back before the broker throws it away: never in
 * practice. Each end of a consumer counts, and RabbitMQ 4 would stop at 20.
 */
const deliveriesMax = 2_000_000_000

export const exchangeName = (topic: string): string => `headrace:${topic}`
export const definitionName = (topic: string): string => exchangeName(topic)
export const declaredName = (topic: string): string => `headrace:${topic}:declared`
export const firstFormatName = (topic: string): string => `headrace:${topic}:first-format`
export const reusesIdsName = (topic: string): string => `headrace:${topic}:reuses-ids`
export const intakeName = (topic: string): string => `headrace:${topic}:in`
/** What the names of its other queues begin with; those of a group go on with its name and a colon. */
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
/** Whether a queue has one of `evictedQueueName` beside it. */
export const hasEvictedQueue = (queue: string): boolean => /:(in|dead)$/.test(queue)

/** Messages of the intake that one process holds. Who looks into it holds as many, or the order could turn. */
export const intakePrefetch = 1_000

/** How long messages stay in the queues for delayed ones, in milliseconds. */
export const delayStepsMs = [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 100_000_000, 1_000_000_000]

const singleActiveConsumer = { 'x-single-active-consumer': true }

/** The broker moves with confirms only from a queue that refuses what is too much. */
const guardArguments = (evictsTo: string): Record<string, string> => ({
  'x-overflow': 'reject-publish',
  'x-dead-letter-strategy': 'at-least-once',
  'x-dead-letter-exchange': '',
  'x-dead-letter-routing-key': evictsTo,
})

/** A queue that holds messages of the user until somebody takes them. */
export interface QueueSpec {
  readonly name: string
  readonly evictsTo: string
  readonly isOrdered: boolean
  /** Under which it is bound to the exchange of its topic. */
  readonly routingKey?: string
}

export const intakeOf = (topic: string): QueueSpec => ({
  name: intakeName(topic),
  evictsTo: evictedQueueName(intakeName(topic)),
  isOrdered: true,
})

/** In the order in which they are made. */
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
    // The last one: nobody consumes it in the moment in which another process makes it, and its leader is not there yet.
    { name: dead, evictsTo: evictedQueueName(dead), isOrdered: false },
  ]
}

/**
 * Makes what is missing of a topic, and answers whether all of its queues are guarded.
 * The order tells the formats apart, whenever it is cut off: see `hasFirstFormat`.
 */
export function declareTopic(
  connection: RabbitConnection,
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
      // Each wrong guess is an error in the log of the broker, and the queues of a group are mostly alike.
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

/** Answers whether a queue is guarded. One that is missing is made as `guess` says. */
export async function declareGuardedOrLegacy(
  connection: RabbitConnection,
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
      // It is neither: the error says how a guarded one looks.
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

/** Throws 'topic-differs', with the number that it has, when it has another number of partitions. */
export const declareDefinition = (channel: Channel, options: ResolvedOptions, topic: string, partitions: number): Promise<void> =>
  declareQueue(channel, options, definitionName(topic), { 'x-max-length': partitions }, (current) =>
    partitionsDiffer(topic, current, partitions),
  )

/** How much the broker keeps of the statuses of a topic. */
export const statusLogBytes = 16 * 1024 ** 2

/** Makes the stream of a topic. It is shortened by whole segments. */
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
