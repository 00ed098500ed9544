/**
 * How many partitions a topic has that somebody else declared. AMQP lists no
 * queues and shows no arguments, but tells of one name whether a queue has it;
 * the partitions of a group are made in order, so a search by halves finds the
 * last one. Where no group is named, the broker tells the number as it refuses
 * another one. Nothing is made.
 *
 * What is declared at this moment is not there yet: who published to a part of
 * the queues would leave the other groups out. So the queue or exchange that a
 * declaration makes last is looked for first.
 */
import type { Channel } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { checkQueueName, partitionsLimit, topicUnknown } from '../../contract.ts'
import { brokerCall, queueStateOf, withChannel } from '../channel-calls.ts'
import type { RabbitConnection } from '../connection.ts'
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

/** Throws 'topic-unknown' when one of the groups is not there. */
export async function findPartitions(
  connection: RabbitConnection,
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
 * A topic of the first format has an intake, and no queues for delayed messages. A
 * declaration marks it before it adds those, and a new topic gets its intake after them.
 */
export async function hasFirstFormat(connection: RabbitConnection, options: ResolvedOptions, topic: string): Promise<boolean> {
  const isPresent = (queue: string): Promise<boolean> => hasQueue(connection, options, queue)
  if (!(await isPresent(intakeName(topic)))) return false
  if (!(await isPresent(delayQueueName(topic, delayStepsMs[0] as number)))) return true
  return hasExchange(connection, options, firstFormatName(topic))
}

export const hasQueue = (connection: RabbitConnection, options: ResolvedOptions, queue: string): Promise<boolean> =>
  exists(connection, options, (channel) => queueStateOf(channel, options, queue))

export const hasExchange = (connection: RabbitConnection, options: ResolvedOptions, exchange: string): Promise<boolean> =>
  exists(connection, options, (channel) => brokerCall(options, `inspecting exchange '${exchange}'`, channel.checkExchange(exchange)))

async function declaredPartitions(connection: RabbitConnection, options: ResolvedOptions, topic: string): Promise<number> {
  if (!(await hasExchange(connection, options, declaredName(topic)))) throw topicUnknown(topic)
  return definedPartitions(connection, options, topic)
}

/** Also of a topic that is not complete. */
export async function definedPartitions(connection: RabbitConnection, options: ResolvedOptions, topic: string): Promise<number> {
  if (!(await hasQueue(connection, options, definitionName(topic)))) throw topicUnknown(topic)
  try {
    // No queue can have this number: were it gone by now, none would be made.
    await withChannel(connection, options, (channel) => declareDefinition(channel, options, topic, -1))
  } catch (error) {
    const known = HeadraceError.is(error) && error.code === 'topic-differs' ? error.details?.['partitions'] : undefined
    if (typeof known === 'number') return known
    throw error
  }
  throw topicUnknown(topic)
}

/** The first number that is not there: doubling finds a bound, halving the number. */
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

/** The broker closes the channel of a look at nothing, so each look has its own. */
async function exists(
  connection: RabbitConnection,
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
