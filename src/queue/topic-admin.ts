/** What an operator sees of a topic and does to it: the calls of the engine, with their defaults. */
import { checkNames } from '../std/options/bounds.ts'
import { type LeasedCounts, withLeased } from '../deprecated/queue/options.ts'
import { type DeadMessage, type QueueMessage, type QueueTopic, sharedPartition, defaultGroup } from './contract.ts'
import { timeOf } from './message.ts'
import type { MessageStatus } from './status/status-contract.ts'
import { statusOf, type StatusOptions } from './status/status.ts'

/** What an operator sees of a topic, and does to it. Groups default to 'default'. */
export interface TopicAdmin {
  groups(): Promise<string[]>
  counts(group?: string): Promise<LeasedCounts[]>
  /** The next messages of a partition; by default of the shared one, where those without a key are. */
  peek(options?: {
    readonly group?: string | undefined
    readonly partition?: number | undefined
    readonly limit?: number | undefined
  }): Promise<QueueMessage[]>
  /** What is delayed, the next ones first; `availableAt` tells when each is due. */
  delayed(options?: { readonly group?: string | undefined; readonly limit?: number | undefined }): Promise<QueueMessage[]>
  /** Lets a delayed message be due at another time. False when none is delayed under this id. Rejects with 'message-invalid' when the date is not valid. */
  reschedule(id: string, at: Date): Promise<boolean>
  /** Gives up the messages with these ids that wait or are delayed; not those that a consumer has. Returns how many. */
  cancel(ids: readonly string[]): Promise<number>
  /** How a message stands that was published with `track`: at its end, or when `waitMs` are over. In any process. */
  status(id: string, options?: StatusOptions): Promise<MessageStatus>
  deadLetters(options?: {
    readonly group?: string | undefined
    readonly after?: string | undefined
    readonly limit?: number | undefined
  }): Promise<DeadMessage[]>
  /** Puts dead letters back in the queue of their group, in the order of their first append; the named ones, or the first `limit` (1,000). Returns how many. */
  redrive(options?: {
    readonly group?: string | undefined
    readonly letters?: readonly string[] | undefined
    readonly limit?: number | undefined
  }): Promise<number>
  drop(options: { readonly group?: string | undefined; readonly letters: readonly string[] }): Promise<number>
  purge(group?: string): Promise<number>
  /** Stops every consumer of the group from taking, whichever process it is in. */
  pause(group?: string): Promise<void>
  resume(group?: string): Promise<void>
  isPaused(group?: string): Promise<boolean>
}

const pageMax = 1_000

export function createTopicAdmin(topic: QueueTopic): TopicAdmin {
  return {
    groups: () => topic.groups(),
    counts: async (group = defaultGroup) => withLeased(await topic.counts(group)),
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
