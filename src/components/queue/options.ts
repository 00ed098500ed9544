/** Defines and validates the numeric limits of queues, consumers and topics. The name of each limit includes its unit. */
import { checkBounds, checkOrder, numberOption as number } from '../../std/options/bounds.ts'
import type { Optional } from '../../std/options/optional-members-type.ts'
import { leaseTtlMsMax, leaseTtlMsMin, messageBytesLimit } from './contract.ts'

const hour = 3_600_000

export const queueLimitTable = Object.freeze({
  messageBytesMax: number(1024 ** 2, 64, messageBytesLimit, 'Bytes of one message, as JSON.'),
  inFlightMax: number(10_000, 1, 10_000_000, 'Messages in flight to the engine at the same time.'),
  inFlightBytesMax: number(64 * 1024 ** 2, 1_024, 2 ** 40, 'Bytes of messages in flight to the engine at the same time.'),
  publishersMax: number(250_000, 0, 10_000_000, 'Callers that wait until their message can be sent. Further callers fail with overloaded.'),
  publishersBytesMax: number(1024 ** 3, 1_024, 2 ** 40, 'Bytes of the messages of waiting callers. Further callers fail with overloaded.'),
  appendMessagesMax: number(1_000, 1, 100_000, 'Messages in one call to the engine.'),
  appendBytesMax: number(4 * 1024 ** 2, 1_024, 2 ** 30, 'Bytes of messages in one call to the engine.'),
  appendLanes: number(2, 1, 64, 'Concurrent calls to the engine per topic. Each call has its own partitions, so that order is preserved.'),
  publishTimeoutMs: number(
    30_000,
    1,
    24 * hour,
    "Longest time until a message is durable or refused; with onFull 'wait', longest time without progress.",
  ),
  retryBaseMs: number(20, 1, 60_000, 'First pause before a call to the engine is retried; doubles, with jitter.'),
  retryMaxMs: number(1_000, 1, hour, 'Longest pause before a call to the engine is retried.'),
})

export const consumerLimitTable = Object.freeze({
  batch: number(1, 1, 10_000, 'Messages that one call of the handler gets at most (runBatch).'),
  concurrency: number(8, 1, 10_000, 'Concurrent handler calls, across all partitions.'),
  callsPerSecondMax: number(
    1_000_000,
    1,
    1_000_000,
    'Handler calls per second, across all consumers of the group. The highest value means no limit.',
  ),
  prefetchMax: number(2_000, 1, 1_000_000, 'Messages of a partition in memory that wait for the handler.'),
  prefetchBytesMax: number(16 * 1024 ** 2, 1_024, 2 ** 40, 'Bytes of one fetch from the engine.'),
  parkedMax: number(
    10_000,
    1,
    10_000_000,
    'Messages of a partition in memory that wait for the retry of their key. Above the limit, the partition pauses.',
  ),
  retries: number(5, 0, 1_000, 'How many times a failed message is retried before it becomes a dead letter.'),
  retryBaseMs: number(100, 1, hour, 'First pause before a message is retried; doubles, with jitter.'),
  retryMaxMs: number(30_000, 1, 24 * hour, 'Longest pause before a message is retried.'),
  handlerTimeoutMs: number(24 * hour, 1, 24 * hour, 'Timeout of one handler call. A call that times out counts as failed.'),
  leaseTtlMs: number(10_000, leaseTtlMsMin, leaseTtlMsMax, 'How long partitions stay leased to a consumer that died.'),
  shareEveryMs: number(500, 10, hour, 'How often a consumer checks whether it has its share of the partitions.'),
  drainTimeoutMs: number(10_000, 0, hour, 'How long close() waits at most for running handlers.'),
  statusBytesMax: number(64 * 1024, 1_024, 1024 ** 2, 'Bytes of the status of a tracked message: what its handler reports or returns.'),
  statusRetentionMs: number(hour, 1_000, 720 * hour, 'How long the status of a tracked message is kept after it changed.'),
})

export const topicLimitTable = Object.freeze({
  partitions: number(16, 1, 1_024, 'How many partitions keys are hashed to. Fixed when the topic is created.'),
  messagesMax: number(
    1_000_000,
    1,
    1_000_000_000,
    'Messages that one partition holds. Above the limit, publishing fails with queue-full or the publisher waits.',
  ),
})

export type QueueLimits = { readonly [K in keyof typeof queueLimitTable]: number }
export type ConsumerLimits = { readonly [K in keyof typeof consumerLimitTable]: number }

export function checkQueueLimits(options: Optional<QueueLimits>): QueueLimits {
  const limits = checkBounds(queueLimitTable, options)
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  return limits
}

export function checkConsumerLimits(options: Optional<ConsumerLimits>): ConsumerLimits {
  const limits = checkBounds(consumerLimitTable, options)
  checkOrder(limits, 'retryBaseMs', 'retryMaxMs')
  return limits
}
