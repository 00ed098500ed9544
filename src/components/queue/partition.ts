/** Assigns messages to partitions. Every client computes the same partition for a message, on every engine. */
import { hash32, partitionHash } from '../../std/hash.ts'
import { type MessageHeaders, type QueueTopic, sharedPartition, sharedPartitions } from './contract.ts'

/**
 * Returns the partition of a key, numbered from 0.
 *
 * ```ts
 * await queue.declare('orders', { partitions: 16 })
 * await queue.producer.publish('orders', { sku: 'tea' }, { key: 'ann' })
 * const partition = partitionOf('ann', 16) // where that message is stored
 * ```
 *
 * The hash is murmur2 of the key's bytes, as in the default partitioner of Kafka's producers, so that other programs
 * can compute the same partition. Changing this function would move keys to other partitions and break their order.
 */
export function partitionOf(key: string, partitions: number): number {
  return partitionHash(key) % partitions
}

export const keylessPartitions: readonly number[] = Object.values(sharedPartitions)
export const lowestPartition = Math.min(...keylessPartitions)

/** Holds a priority other than 'normal'. The names of users' headers must not contain a colon, so they cannot collide. */
export const priorityHeader = 'headrace:priority'
/** The header that instructs the consumer to store the status of the message (see `status/status.ts`). */
export const trackHeader = 'headrace:track'
export const isTracked = ({ headers }: { readonly headers: MessageHeaders }): boolean => headers[trackHeader] !== undefined

export type Partitioning = Pick<QueueTopic, 'partitions' | 'isFirstFormat'>

/**
 * A topic in the first storage format keeps its old hash function. Otherwise, new messages could overtake queued
 * messages with the same key, and the partition numbers in inbox rows would no longer match.
 */
export const partitionOfKey = (key: string, { partitions, isFirstFormat }: Partitioning): number =>
  isFirstFormat === true ? hash32(key) % partitions : partitionOf(key, partitions)

/** In the first storage format, all messages without a key and with normal priority go to the same ordered partition. */
export function partitionOfMessage(key: string, topic: Partitioning, headers: MessageHeaders = {}): number {
  if (key !== '') return partitionOfKey(key, topic)
  const priority = headers[priorityHeader]
  if (priority === 'high' || priority === 'low') return sharedPartitions[priority]
  return topic.isFirstFormat === true ? partitionOfKey(key, topic) : sharedPartition
}

/** The ordered partitions come first, and then the partitions for messages without a key. */
export const allPartitions = (partitions: number): number[] => [
  ...Array.from({ length: partitions }, (_, index) => index),
  ...keylessPartitions,
]

const { high, normal, low } = sharedPartitions

/**
 * Messages without a key are stored in three partitions, one per priority, which together are called the shared
 * partition. Returns the order in which a consumer checks the three partitions on the nth fetch of its lease. A fetch
 * returns messages from the first partition that is not empty.
 *
 * High priority usually comes first. But of every 16 fetches, three start with normal priority and one with low
 * priority, so that a flood of urgent messages cannot starve the other messages.
 */
export function takeOrder(takeNumber: number): readonly number[] {
  if (takeNumber % 16 === 15) return [low, high, normal]
  return takeNumber % 4 === 3 ? [normal, high, low] : [high, normal, low]
}
