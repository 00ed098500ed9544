/** Implements the administration API of a topic. Its methods apply defaults and then call the engine. */
import { checkNames } from '../../std/options/bounds.ts'
import { type DeadMessage, type PartitionCounts, type QueueMessage, type QueueTopic, sharedPartition, defaultGroup } from './contract.ts'
import { timeOf } from './message.ts'
import type { MessageStatus } from './status/status-contract.ts'
import { statusOf, type StatusOptions } from './status/status.ts'

/** The methods with which an operator inspects and manages a topic. If a group is omitted, the group 'default' is used. */
export interface TopicAdmin {
  groups(): Promise<string[]>
  counts(group?: string): Promise<PartitionCounts[]>
  /**
   * Returns the next messages of a partition without consuming them. The default is the shared partition, which holds
   * the messages without a key.
   */
  peek(options?: {
    readonly group?: string | undefined
    readonly partition?: number | undefined
    readonly limit?: number | undefined
  }): Promise<QueueMessage[]>
  /** Returns the delayed messages, earliest first. `availableAt` is the delivery time of each message. */
  delayed(options?: { readonly group?: string | undefined; readonly limit?: number | undefined }): Promise<QueueMessage[]>
  /**
   * Changes the delivery time of a delayed message. Returns false if no delayed message has this id. Rejects with
   * 'message-invalid' if the date is not valid.
   */
  reschedule(id: string, at: Date): Promise<boolean>
  /**
   * Removes the queued or delayed messages with these ids. Messages that a consumer has already fetched are not
   * removed. Returns the number of cancelled messages.
   */
  cancel(ids: readonly string[]): Promise<number>
  /**
   * Returns the status of a message that was published with `track`. Resolves when the message has finished, or when
   * `waitMs` has passed. Any process can call this method.
   */
  status(id: string, options?: StatusOptions): Promise<MessageStatus>
  deadLetters(options?: {
    readonly group?: string | undefined
    readonly after?: string | undefined
    readonly limit?: number | undefined
  }): Promise<DeadMessage[]>
  /**
   * Moves dead letters back into their group's queue, in the order in which they were first published. Moves the dead
   * letters in `letters`, or else the first `limit` dead letters (default: 1,000). Returns the number of moved
   * messages.
   *
   * If a topic on SQLite or PostgreSQL reuses ids, a call moves only the oldest dead letter of an id, and moves none
   * while that id is queued.
   */
  redrive(options?: {
    readonly group?: string | undefined
    readonly letters?: readonly string[] | undefined
    readonly limit?: number | undefined
  }): Promise<number>
  drop(options: { readonly group?: string | undefined; readonly letters: readonly string[] }): Promise<number>
  /** Deletes the group's queued messages. A large purge is not atomic, so call it again after a failure. */
  purge(group?: string): Promise<number>
  /** Stops all consumers of the group from fetching messages, in every process. On RabbitMQ, only the calling process is affected. */
  pause(group?: string): Promise<void>
  resume(group?: string): Promise<void>
  isPaused(group?: string): Promise<boolean>
}

const pageMax = 1_000

export function createTopicAdmin(topic: QueueTopic): TopicAdmin {
  return {
    groups: () => topic.groups(),
    counts: (group = defaultGroup) => topic.counts(group),
    async peek(options = {}) {
      checkNames('peek', options, ['group', 'partition', 'limit'])
      const { group = defaultGroup, partition = sharedPartition, limit = 10 } = options
      return topic.peek(group, partition, limit)
    },
    async delayed(options = {}) {
      checkNames('delayed', options, ['group', 'limit'])
      const { group = defaultGroup, limit = 100 } = options
      return topic.delayed(group, limit)
    },
    reschedule: async (id, at) => topic.reschedule(id, timeOf(at)),
    cancel: (ids) => topic.cancel(ids),
    status: (id, options = {}) => statusOf(topic, options.group ?? defaultGroup, id, options),
    async deadLetters(options = {}) {
      checkNames('deadLetters', options, ['group', 'after', 'limit'])
      const { group = defaultGroup, limit = 100, after } = options
      return topic.deadLetters({ group, limit, ...(after === undefined ? {} : { after }) })
    },
    async redrive(options = {}) {
      checkNames('redrive', options, ['group', 'letters', 'limit'])
      const { group = defaultGroup, letters, limit = Math.max(pageMax, letters?.length ?? 0) } = options
      return topic.redrive({ group, limit, ...(letters === undefined ? {} : { letters }) })
    },
    async drop(options) {
      checkNames('drop', options, ['group', 'letters'])
      const { group = defaultGroup, letters } = options
      return topic.drop({ group, letters })
    },
    purge: (group = defaultGroup) => topic.purge(group),
    pause: (group = defaultGroup) => topic.setPaused(group, true),
    resume: (group = defaultGroup) => topic.setPaused(group, false),
    isPaused: (group = defaultGroup) => topic.isPaused(group),
  }
}
