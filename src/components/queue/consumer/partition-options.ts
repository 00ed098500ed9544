/** The options and shared objects that a consumer passes to the `PartitionConsumer` of each partition. */
import type { HeadraceError } from '../../../std/errors/errors.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import type { QueueLease, QueueTopic } from '../contract.ts'
import type { Dispatcher } from './dispatcher.ts'
import type { Delivery } from '../message.ts'
import type { ConsumerLimits } from '../options.ts'
import type { OrphanedHandlers } from './orphaned-handlers.ts'

export type BatchHandler = (deliveries: readonly Delivery[]) => unknown

/** The counters of a consumer, summed over all of its partitions. */
export interface ConsumerCounts {
  handled: number
  retried: number
  dead: number
  lost: number
}

export interface PartitionConsumerOptions {
  readonly topic: QueueTopic
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  /** The number of messages to hold in memory. If undefined, the number is tuned automatically from measurements. */
  readonly prefetch: number | undefined
  readonly handler: BatchHandler
  readonly dispatcher: Dispatcher
  readonly counts: ConsumerCounts
  readonly orphans: OrphanedHandlers
  readonly random: () => number
  /** Ends when the engine has been closed, and cancels the consumer's timers. */
  readonly engineLifetime: Lifetime
  readonly onError: (error: HeadraceError) => void
}
