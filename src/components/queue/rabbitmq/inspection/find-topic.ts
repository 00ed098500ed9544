/**
 * Discovers the number of partitions of a topic that another process declared, without creating anything. AMQP can
 * neither list queues nor show their arguments, but it can check whether a queue with a given name exists.
 *
 * A group's partitions are created in order, so a binary search finds the last partition. If no group is given, the
 * number is read from the error with which the broker refuses a declaration with a different number.
 *
 * A topic whose declaration is still in progress counts as missing, because a message published to it would reach only
 * some of the groups. The first check is therefore for the queue or exchange that a declaration creates last.
 */
import type { Channel } from 'amqplib'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { checkQueueName, partitionsLimit, topicUnknown } from '../../contract.ts'
import { brokerCall, queueStateOf, withChannel } from '../channel-calls.ts'
import type { RabbitmqConnection } from '../connection.ts'
import type { ResolvedOptions } from '../options.ts'
import {
  deadLetterQueueName,
  declareDefinition,
  declaredName,
  definitionName,
  firstFormatName,
  intakeName,
  partitionQueueName,
  delayQueueName,
  delayStepsMs,
} from '../topology.ts'

/** Throws 'topic-unknown' if the topic or one of the groups does not exist. */
export async function findPartitions(
  connection: RabbitmqConnection,
  options: ResolvedOptions,
  topic: string,
  groups: readonly string[],
): Promise<number> {
  if (groups.length === 0) return declaredPartitions(connection, options, topic)
  let partitions = 0
  for (const group of groups) {
    checkQueueName('group', group)
    const isPresent = (queue: string): Promise<boolean> => hasQueue(connection, options, queue)
    const last = deadLetterQueueName(topic, group)
    if (!(await isPresent(last)))
      throw new HeadraceError(
        'topic-unknown',
        `RabbitMQ at ${options.target.address} has no topic '${topic}' with the group '${group}': there is no queue '${last}'.`,
        { details: { topic, group } },
      )
    partitions = Math.max(partitions, await countPartitions((partition) => isPresent(partitionQueueName(topic, group, partition))))
  }
  return partitions
}

/**
 * A topic of the first release has an intake but no delay queues. When a later release declares such a topic, it first
 * creates a `first-format` exchange to record the format, and then adds the delay queues. A new topic is never mistaken
 * for an old one, because it gets its intake only after its delay queues.
 */
export async function hasFirstFormat(connection: RabbitmqConnection, options: ResolvedOptions, topic: string): Promise<boolean> {
  const isPresent = (queue: string): Promise<boolean> => hasQueue(connection, options, queue)
  if (!(await isPresent(intakeName(topic)))) return false
  if (!(await isPresent(delayQueueName(topic, delayStepsMs[0] as number)))) return true
  return hasExchange(connection, options, firstFormatName(topic))
}

export const hasQueue = (connection: RabbitmqConnection, options: ResolvedOptions, queue: string): Promise<boolean> =>
  exists(connection, options, (channel) => queueStateOf(channel, options, queue))

export const hasExchange = (connection: RabbitmqConnection, options: ResolvedOptions, exchange: string): Promise<boolean> =>
  exists(connection, options, (channel) => brokerCall(options, `inspecting exchange '${exchange}'`, channel.checkExchange(exchange)))

async function declaredPartitions(connection: RabbitmqConnection, options: ResolvedOptions, topic: string): Promise<number> {
  if (!(await hasExchange(connection, options, declaredName(topic)))) throw topicUnknown(topic)
  return definedPartitions(connection, options, topic)
}

/** Returns the number of partitions that is stored for a topic, even if the topic's declaration is incomplete. */
export async function definedPartitions(connection: RabbitmqConnection, options: ResolvedOptions, topic: string): Promise<number> {
  if (!(await hasQueue(connection, options, definitionName(topic)))) throw topicUnknown(topic)
  try {
    // One queue of the topic stores the number of partitions as its maximum length. Declare that queue with the invalid length
    // -1, so that the broker's error reveals the real number. This cannot create the queue, even if it has just been deleted.
    await withChannel(connection, options, (channel) => declareDefinition(channel, options, topic, -1))
  } catch (error) {
    const known = HeadraceError.is(error) && error.code === 'topic-differs' ? error.details?.['partitions'] : undefined
    if (typeof known === 'number') return known
    throw error
  }
  throw topicUnknown(topic)
}

/** Doubling finds an upper bound, and a binary search then finds the first partition that does not exist. */
async function countPartitions(isPresent: (partition: number) => Promise<boolean>): Promise<number> {
  let present = 0
  let missing = 1
  while (missing <= partitionsLimit && (await isPresent(missing - 1))) {
    present = missing
    missing *= 2
  }
  missing = Math.min(missing, partitionsLimit + 1)
  while (missing - present > 1) {
    const middle = Math.floor((present + missing) / 2)
    if (await isPresent(middle - 1)) present = middle
    else missing = middle
  }
  return present
}

/** Each probe uses a separate channel, because the broker closes the channel if the object is missing. */
async function exists(
  connection: RabbitmqConnection,
  options: ResolvedOptions,
  probe: (channel: Channel) => Promise<unknown>,
): Promise<boolean> {
  try {
    await withChannel(connection, options, probe)
    return true
  } catch (error) {
    if (HeadraceError.is(error) && error.code === 'topic-unknown') return false
    throw error
  }
}
