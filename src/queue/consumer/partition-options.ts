/** What the run of a partition gets from its consumer. */
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import type { QueueLease, QueueTopic } from '../contract.ts'
import type { Dispatcher } from './dispatcher.ts'
import type { Delivery } from '../message.ts'
import type { ConsumerLimits } from '../options.ts'
import type { Stragglers } from './stragglers.ts'

export type BatchHandler = (deliveries: readonly Delivery[]) => unknown

/** Counts of a consumer, over all of its partitions. */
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
  /** Messages in memory; undefined finds it by measurement. */
  readonly prefetch: number | undefined
  readonly handler: BatchHandler
  readonly dispatcher: Dispatcher
  readonly counts: ConsumerCounts
  readonly stragglers: Stragglers
  readonly random: () => number
  /** Ends when the engine is closed: no timer is of use after that. */
  readonly engineLifetime: Lifetime
  readonly onError: (error: HeadraceError) => void
}
