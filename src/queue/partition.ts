/** Where a message goes: the same partition in every client, on every engine. */
import { hash32, partitionHash } from '../std/hash.ts'
import { type MessageHeaders, type QueueTopic, sharedPartition, sharedPartitions } from './contract.ts'

/**
 * The partition of a key, from 0: murmur2 of its bytes, as the default
 * partitioner of Kafka's producers has it, so that those of others agree.
 * Changing this moves keys, and with them their order.
 */
export function partitionOf(key: string, partitions: number): number {
  return partitionHash(key) % partitions
}

/** The partitions of messages without a key. */
export const keylessPartitions: readonly number[] = Object.values(sharedPartitions)
export const lowestPartition = Math.min(...keylessPartitions)

/** The header with the priority, where it is not 'normal'. Users set none with a colon. */
export const priorityHeader = 'headrace:priority'
/** The header that asks the consumer to tell how the message stands (`status/status.ts`). */
export const trackHeader = 'headrace:track'
export const isTracked = ({ headers }: { readonly headers: MessageHeaders }): boolean => headers[trackHeader] !== undefined

/** What of a topic says where its messages go. */
export type Partitioning = Pick<QueueTopic, 'partitions' | 'isFirstFormat'>

/**
 * The partition of a key in a topic. One of the first format keeps its hash: waiting
 * messages keep their order with new ones, and the rows of an inbox name their partition.
 */
export const partitionOfKey = (key: string, { partitions, isFirstFormat }: Partitioning): number =>
  isFirstFormat === true ? hash32(key) % partitions : partitionOf(key, partitions)

/** The partition of a message with this key and these headers. In a topic of the first format, messages without a key have one order. */
export function partitionOfMessage(key: string, topic: Partitioning, headers: MessageHeaders = {}): number {
  if (key !== '') return partitionOfKey(key, topic)
  const priority = headers[priorityHeader]
  if (priority === 'high' || priority === 'low') return sharedPartitions[priority]
  return topic.isFirstFormat === true ? partitionOfKey(key, topic) : sharedPartition
}

/** The partitions of a topic: from 0, then those of messages without a key. */
export const allPartitions = (partitions: number): number[] => [
  ...Array.from({ length: partitions }, (_, index) => index),
  ...keylessPartitions,
]

const { high, normal, low } = sharedPartitions

/**
 * Where a lease of the shared partition looks for messages at its nth take: a
 * take gives messages of the first partition that has some. Urgent ones come
 * first; but of 16 takes three begin with the normal ones and one with the low
 * ones, so that a flood of urgent messages holds up nobody for ever.
 */
export function takeOrder(takeNumber: number): readonly number[] {
  if (takeNumber % 16 === 15) return [low, high, normal]
  return takeNumber % 4 === 3 ? [normal, high, low] : [high, normal, low]
}
