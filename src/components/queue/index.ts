/** The public API of the message queue, exported as `headrace/queue`. */
export type {
  DeadMessage,
  DeathReason,
  GroupCounts,
  MessageHeaders,
  PartitionCounts,
  Priority,
  QueueCapabilities,
  QueueEngine,
  QueueMessage,
  Upgraded,
} from './contract.ts'
export type { Consumption, ConsumptionStats } from './consumer/consumption.ts'
export type { DeadItem } from './outbox/feed-contract.ts'
export { createInbox, type Inbox, type InboxEngine, type InboxOptions, inboxSchema, type Transact } from './outbox/inbox.ts'
export type { Delivery, PublishOptions } from './message.ts'
export { addToOutbox, type OutboxMessage, type OutboxRelay, outboxSchema, type RelayOptions, startOutboxRelay } from './outbox/outbox.ts'
export { partitionOf } from './partition.ts'
export type { Schedule } from './schedules/schedules.ts'
export type { MessageStatus } from './status/status-contract.ts'
export type { StatusOptions } from './status/status.ts'
export { Unprocessable } from './consumer/handler-failure.ts'
export type { OnFull } from './producer/publish-batcher.ts'
export type { Published } from './producer/topic-producer.ts'
export {
  type Consumer,
  createQueue,
  type DeclareOptions,
  type Producer,
  type Queue,
  type QueueOptions,
  type RunOptions,
} from './queue.ts'
export type { TopicAdmin } from './topic-admin.ts'
