/** The options of a queue: every bound, with its unit in its name, and the check of them. */
import { checkBounds, checkOrder, numberOption as number } from '../std/bounds.ts'
import type { Optional } from '../std/optional.ts'
import { leaseTtlMsMax, leaseTtlMsMin, messageBytesLimit } from './contract.ts'

const hour = 3_600_000

export const queueLimitTable = Object.freeze({
  messageBytesMax: number(1024 ** 2, 64, messageBytesLimit, 'Bytes of one message, as JSON.'),
  inFlightMax: number(10_000, 1, 10_000_000, 'Messages that are on their way to the engine at once.'),
  inFlightBytesMax: number(64 * 1024 ** 2, 1_024, 2 ** 40, 'Bytes of messages that are on their way to the engine at once.'),
  publishersMax: number(250_000, 0, 10_000_000, 'Callers that wait until their message may go on its way; past it overloaded.'),
  publishersBytesMax: number(1024 ** 3, 1_024, 2 ** 40, 'Bytes of the messages of those callers; past it overloaded.'),
  appendMessagesMax: number(1_000, 1, 100_000, 'Messages in one call to the engine.'),
  appendBytesMax: number(4 * 1024 ** 2, 1_024, 2 ** 30, 'Bytes of messages in one call to the engine.'),
  appendLanes: number(2, 1, 64, 'Calls of one topic to the engine at once; each has partitions of its own, so that order holds.'),
  publishTimeoutMs: number(
    30_000,
    1,
    24 * hour,
    "Longest time until a message is durable or refused; with onFull 'wait', longest time without progress.",
  ),
  retryBaseMs: number(20, 1, 60_000, 'First pause before a call to the engine is repeated; doubles, with jitter.'),
  retryMaxMs: number(1_000, 1, hour, 'Longest pause before a call to the engine is repeated.'),
})

export const consumerLimitTable = Object.freeze({
  batch: number(1, 1, 10_000, 'Messages that one call of the handler gets at most (runBatch).'),
  concurrency: number(8, 1, 10_000, 'Calls of the handler at once, over all partitions.'),
  callsPerSecondMax: number(
    1_000_000,
    1,
    1_000_000,
    'Calls of the handler a second, by all consumers of the group together; the highest value sets no limit.',
  ),
  prefetchMax: number(2_000, 1, 1_000_000, 'Messages of a partition in memory that wait for the handler.'),
  prefetchBytesMax: number(16 * 1024 ** 2, 1_024, 2 ** 40, 'Bytes of one take from the engine.'),
  parkedMax: number(
    10_000,
    1,
    10_000_000,
    'Messages of a partition in memory that wait for the retry of their key; past it the partition waits.',
  ),
  retries: number(5, 0, 1_000, 'How often a message that fails is tried again before it becomes a dead letter.'),
  retryBaseMs: number(100, 1, hour, 'First pause before a message is tried again; doubles, with jitter.'),
  retryMaxMs: number(30_000, 1, 24 * hour, 'Longest pause before a message is tried again.'),
  handlerTimeoutMs: number(24 * hour, 1, 24 * hour, 'Longest time of one call of the handler; then it counts as failed.'),
  leaseTtlMs: number(10_000, leaseTtlMsMin, leaseTtlMsMax, 'How long the partitions of a consumer that died stay taken.'),
  shareEveryMs: number(500, 10, hour, 'How often a consumer looks whether it has its share of the partitions.'),
  drainTimeoutMs: number(10_000, 0, hour, 'Longest wait of close() for handlers that run.'),
  statusBytesMax: number(64 * 1024, 1_024, 1024 ** 2, 'Bytes of the status of a tracked message: what its handler reports or returns.'),
  statusRetentionMs: number(hour, 1_000, 720 * hour, 'How long the status of a tracked message is kept after it changed.'),
})

export const topicLimitTable = Object.freeze({
  partitions: number(16, 1, 1_024, 'How many partitions keys are hashed to. Fixed when the topic is made.'),
  messagesMax: number(1_000_000, 1, 1_000_000_000, 'Messages that one partition holds; past it queue-full, or the publisher waits.'),
})

export type QueueLimits = { readonly [K in keyof typeof queueLimitTable]: number }
export type ConsumerLimits = { readonly [K in keyof typeof consumerLimitTable]: number }

export function checkQueueLimits(given: Optional<QueueLimits>): QueueLimits {
  const limits = checkBounds(queueLimitTable, given)
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  return limits
}

export function checkConsumerLimits(given: Optional<ConsumerLimits>): ConsumerLimits {
  const limits = checkBounds(consumerLimitTable, given)
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  return limits
}
