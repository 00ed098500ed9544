/**
 * The interface that the message queue and the write path require from an engine that stores messages.
 *
 * A *topic* is a set of partitions. A message with a key goes to the *ordered* partition for that key (`partition.ts`),
 * and is handled in order. Messages without a key go to the *shared* partition, which has no order. Each *group* of
 * consumers receives every message that is appended after the group was declared. On a topic with `reusesIds`, each
 * publication of an id is a separate *job*.
 *
 * Every engine must guarantee:
 *
 * - `append` resolves when its messages are durable, through an fsync, a commit or the confirmation of a quorum. If
 *   `append` rejects, any of the messages may still have been stored. The caller then appends them again, in order and
 *   with the same ids.
 * - An ordered partition has at most one lease per group at a time. The epoch of a lease is higher than all earlier
 *   epochs, even across restarts. The lease delivers messages in the order in which they were appended, and the
 *   messages of one `append` in the order given. Positions increase in that order, even across leases.
 * - Every consumer that requests a lease on the shared partition gets one. Each message goes to one of these leases,
 *   urgent messages first, as defined by `takeOrder`.
 * - Messages that are unacknowledged when a lease ends go to the next lease, in order. If the lease ended without being
 *   released, the messages that it had delivered are marked as `interrupted`.
 * - After a lease has ended, `take`, `acknowledge` and `bury` reject with 'lease-lost'.
 * - Every call finishes within a timeout that the engine sets, and no error contains a password.
 *
 * `QueueCapabilities` has a flag for each feature that an engine may lack.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ScheduleRule } from './schedules/schedule-contract.ts'

export interface QueueCapabilities {
  /** True if a lease expires `ttlMs` after its last extension. If false (RabbitMQ), a lease ends when its holder's connection closes. */
  readonly expires: boolean
  /**
   * True if a message is not appended while another message with the same id is still queued in the partition. If
   * false, a message that is appended twice is delivered twice.
   */
  readonly dedupes: boolean
  /**
   * True if `messagesMax` is enforced exactly. Once a message of an `append` is refused, the later messages for the
   * same partition are then refused too. If false, the limit is approximate, and later messages may be stored after a
   * refused message.
   */
  readonly exactBounds: boolean
  /**
   * True if `open` finds topics that other processes declared, and `topics` lists them. If false, each process must
   * declare the topics that it uses.
   */
  readonly remembersTopics: boolean
  /** True if `setPaused` affects the group's consumers in all processes. If false, it affects only the consumers in the calling process. */
  readonly pauses: boolean
}

/**
 * The priority of a message without a key. Priorities are names rather than numbers, because other queue systems
 * disagree on whether a higher number is more urgent.
 */
export type Priority = 'high' | 'normal' | 'low'

/** The partition numbers for messages without a key, one for each priority. */
export const sharedPartitions: Readonly<Record<Priority, number>> = Object.freeze({ normal: -1, high: -2, low: -3 })
/** A lease on this partition covers the partitions of all three priorities. */
export const sharedPartition = sharedPartitions.normal

export function partitionName(partition: number): string {
  if (partition >= 0) return String(partition)
  if (partition === sharedPartition) return 'shared'
  return partition === sharedPartitions.high ? 'shared-high' : 'shared-low'
}

/**
 * The headers of a message: short strings with lower-case names. They include CloudEvents attributes (`type`, `source`,
 * `subject` …), `traceparent`, and custom headers.
 */
export type MessageHeaders = Readonly<Record<string, string>>

export interface NewMessage {
  /** The partition number. It is 0 or higher for a message with a key, and `sharedPartition` or lower for a message without a key. */
  readonly partition: number
  /** The ordering key, or '' if the message has none. Messages with the same key keep their order. */
  readonly key: string
  /** Identifies the message permanently. A message that is sent again keeps its id. */
  readonly id: string
  readonly headers: MessageHeaders
  /**
   * The body as text, which is JSON if Headrace's queue published the message. The text must be storable in every
   * database: well-formed Unicode without NUL characters.
   */
  readonly body: string
  /** The time of publication on the producer's clock, in milliseconds since 1970. */
  readonly publishedAt: number
  /**
   * The earliest delivery time, in milliseconds since 1970. Null or a past time means immediate delivery. A delayed
   * message gets its position in the partition when this time is reached.
   */
  readonly availableAt: number | null
}

/** How many earlier attempts to handle a message have been recorded. */
export interface Tries {
  /** The number of attempts that failed, or during which the process died. */
  readonly attempts: number
  /** The number of attempts during which the process died. */
  readonly crashes: number
}

export interface Tried extends Tries {
  readonly message: QueueMessage
}

export interface QueueMessage extends NewMessage, Tries {
  readonly position: number
  /**
   * True if a consumer died while it held this message. The handler may have been running, and `attempts` does not
   * include that attempt yet.
   */
  readonly interrupted: boolean
  /** The number of times that the message was redriven from the dead letters. */
  readonly redriven: number
  /**
   * The reason why the message is invalid, if another program wrote it in the wrong format. The consumer moves such a
   * message to the dead letters with this reason. Null for a valid message.
   */
  readonly malformed: string | null
}

/**
 * The result of `append` for one message. 'kept' means that the message is durable, 'duplicate' that a message with its
 * id is already queued, and 'full' that its partition already holds `messagesMax` messages.
 */
export type Appended = 'kept' | 'duplicate' | 'full'

export interface TopicOptions {
  readonly name: string
  /**
   * The number of partitions, which is fixed when the topic is created. Declaring the topic with a different number
   * fails with 'topic-differs'.
   */
  readonly partitions: number
  /** The consumer groups to create if they are missing. Existing groups are never removed. */
  readonly groups: readonly string[]
  /**
   * The maximum number of messages that one partition holds for its slowest group, including delayed messages. Above
   * this limit, `append` returns 'full'. Declaring the topic again updates the limit.
   */
  readonly messagesMax: number
  /** See `reused-message-ids.ts`. If omitted, an existing topic keeps its setting, and a new topic gets false. */
  readonly reusesIds?: boolean | undefined
}

export interface LeaseOptions {
  readonly group: string
  readonly partition: number
  /** How long the lease lasts unless it is extended, in milliseconds. */
  readonly ttlMs: number
}

/** All that is needed to acknowledge a message. */
export type MessagePosition = Pick<QueueMessage, 'partition' | 'position'>

export interface TakeOptions {
  readonly messagesMax: number
  /** The limit for the bodies of one fetch. The first message is always returned, even if it is larger. */
  readonly bytesMax: number
  /** How long to wait for the first message before returning an empty batch. With 0, the call does not wait. */
  readonly waitMs: number
  /** Aborts the wait for messages. `take` then returns an empty batch. */
  readonly signal?: AbortSignal
}

export interface DeathReason {
  /** A machine-readable error code, such as 'handler-failed' or 'message-malformed'. */
  readonly code: string
  /** A human-readable explanation of at most `reasonCharactersMax` characters. */
  readonly message: string
  readonly attempts: number
}

/** The right to consume one partition for one group. A lease on the shared partition is not exclusive. */
export interface QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  /**
   * Aborts as soon as the engine detects that the lease is lost, for example because its connection broke or another
   * consumer took over. The lease may be lost before the signal aborts, so only the handler's database can reliably
   * refuse late writes.
   */
  readonly lost: AbortSignal
  /**
   * The position of the last overdue message, or 0 if no message is overdue. Messages up to this position have too
   * little time left to start a handler, and must be returned to the engine. Applies only to the shared partition, on
   * engines that limit how long a consumer may hold a message.
   */
  readonly overdue?: number
  /**
   * Fetches the messages that follow the last fetched message, in order. Calls must not overlap. Rejects with
   * 'lease-lost' if the lease has ended.
   */
  take(options: TakeOptions): Promise<QueueMessage[]>
  /**
   * Acknowledges the given messages. On an ordered partition, `done` may instead be a position, which acknowledges all
   * of the lease's messages up to that position. Resolves when no other lease can receive the messages any more.
   */
  acknowledge(done: readonly MessagePosition[] | number): Promise<void>
  /**
   * Persists the attempt counts of messages, which is required before their next attempt may begin. Returns false if
   * the engine had to requeue the messages in order to persist the counts. The messages are then redelivered to any
   * free consumer.
   */
  record(tried: readonly Tried[]): Promise<boolean>
  /**
   * Returns a message of the shared partition to the engine, together with its attempt counts. Any free consumer can
   * receive the message after `delayMs`.
   */
  putBack(message: QueueMessage, tries: Tries, delayMs: number): Promise<void>
  /**
   * Moves a fetched message to the group's dead letters, which also acknowledges it. After any crash, the message is
   * still in the queue or in the dead letters.
   */
  bury(message: QueueMessage, reason: DeathReason): Promise<void>
  /** Extends the lease until `ttlMs` from now. Returns false if the lease is already lost. */
  extend(): Promise<boolean>
  /** Releases the lease. Its unacknowledged messages go to the next consumer that acquires a lease on the partition. */
  release(): Promise<void>
}

export interface DeadMessage {
  /** The id of the dead letter, which can be passed to `redrive` and `drop`. */
  readonly letter: string
  readonly message: QueueMessage
  readonly reason: DeathReason
  /** The time at which the message became a dead letter, in milliseconds since 1970. */
  readonly diedAt: number
}

export interface DeadLetterQuery {
  readonly group: string
  /** Lists only the dead letters after the one with this id, in the order in which they became dead letters. */
  readonly after?: string
  readonly limit: number
}

export interface RedriveOptions extends Pick<DeadLetterQuery, 'group' | 'limit'> {
  readonly letters?: readonly string[]
}

/** A consistent snapshot of the stored status and the queued message for one message id in one group. */
export interface Standing {
  /** The status text that was passed to `keepStatus`, or that the engine itself stored when it cancelled or purged a tracked message. */
  readonly status: string | null
  /**
   * The message with this id that is queued, delayed or being handled. 'gone' means that there is no such message.
   * 'unseen' means that there may be such a message, but the engine cannot see it.
   */
  readonly queued: Queued | 'gone' | 'unseen'
}

/** Distinguishes a queued message from other messages with the same id (see `reused-message-ids.ts`). */
export interface Queued {
  readonly job: string
  readonly stay: string
}

export interface PartitionCounts {
  readonly partition: number
  /** The number of unacknowledged messages, excluding delayed messages. */
  readonly depth: number
  /** The number of delayed messages whose delivery time has not been reached yet. */
  readonly delayed: number
  readonly dead: number
  /**
   * The time at which the oldest unacknowledged message was published, in milliseconds since 1970. Null if no message
   * is queued, or if the engine cannot determine the time.
   */
  readonly oldestPublishedAt: number | null
  /** The number of messages that the group has acknowledged since it was declared, or null if the engine does not report it. */
  readonly acknowledged: number | null
  /** The epoch of the newest lease. It is 0 before the first lease, or if the engine does not report epochs. */
  readonly epoch: number
  /** The number of active leases. An ordered partition has at most one. */
  readonly leases: number
}

export interface GroupCounts {
  readonly topic: string
  readonly group: string
  readonly paused: boolean
  /** In the order of `allPartitions`, so the shared partitions come last. */
  readonly partitions: readonly PartitionCounts[]
}

export interface Sharing {
  readonly consumers: number
  /** The ordered partitions that have no active lease. */
  readonly free: readonly number[]
}

export interface QueueTopic {
  readonly name: string
  readonly partitions: number
  /** True if the topic has the engine's first storage format, and so uses the old hash of keys (`partition.ts`). */
  readonly isFirstFormat?: boolean
  /** The setting that was stored when the topic was opened. */
  readonly reusesIds?: boolean
  /**
   * Stores messages durably in the given order, and returns one result per message in the same order. If the engine
   * refuses the whole call because of one message, the error identifies that message (see `isCausedBy`).
   */
  append(messages: readonly NewMessage[]): Promise<Appended[]>
  /**
   * Atomically applies `rule` to the stored record of a schedule. The rule decides whether `message` is appended, and
   * how the record changes. After 'queue-full', the record is unchanged and the caller should retry.
   *
   * Without a rule, the message is appended if `at` is later than all earlier times of the schedule, except on the
   * first call for that schedule.
   */
  appendDue(schedule: string, at: number, message: NewMessage, rule?: ScheduleRule): Promise<void>
  /**
   * Like `append`, but runs in the user's transaction, on the user's database client. The messages are stored if and
   * only if that transaction commits. Not every engine has this method.
   */
  appendWithin?(transaction: unknown, messages: readonly NewMessage[]): Promise<Appended[]>
  /** Acquires a lease on a partition. Returns null while another consumer holds the partition. */
  lease(options: LeaseOptions): Promise<QueueLease | null>
  groups(): Promise<string[]>
  /** Returns the number of active leases on the shared partition, which is the number of consumers in the group. */
  consumers(group: string): Promise<number>
  /** An engine has this method only if it can combine concurrent calls into a single database query. */
  sharing?(group: string): Promise<Sharing>
  /** Returns the counts of every partition, in the order of `allPartitions`. */
  counts(group: string): Promise<PartitionCounts[]>
  /**
   * Returns the next messages of a partition without consuming them. Rejects with 'queue-unsupported' if messages may
   * be queued that the engine cannot show without consuming them (RabbitMQ).
   */
  peek(group: string, partition: number, limit: number): Promise<QueueMessage[]>
  /** Returns the delayed messages of a group, earliest first. `availableAt` is the delivery time of each message. */
  delayed(group: string, limit: number): Promise<QueueMessage[]>
  /** Changes the delivery time of a delayed message for all groups. Returns false if no delayed message has this id. */
  reschedule(id: string, dueAt: number): Promise<boolean>
  /**
   * Removes the queued or delayed messages with these ids from all groups. Messages that a consumer has already fetched
   * are not removed. Returns the number of cancelled messages.
   */
  cancel(ids: readonly string[]): Promise<number>
  deadLetters(query: DeadLetterQuery): Promise<DeadMessage[]>
  /**
   * Moves dead letters back into the queue, for their own group only, in the order in which they were originally
   * appended. Moves the first `limit` dead letters in that order. If `letters` is given, only those dead letters are
   * considered. Returns the number of moved messages.
   */
  redrive(options: RedriveOptions): Promise<number>
  /** Deletes the given dead letters, and returns how many were deleted. */
  drop(options: { readonly group: string; readonly letters: readonly string[] }): Promise<number>
  /**
   * Acknowledges all queued messages of a group, regardless of which consumers hold the leases, and returns their
   * number. Dead letters, and delayed messages whose delivery time is still in the future, are not affected. If the
   * call rejects, some messages may already have been purged.
   */
  purge(group: string): Promise<number>
  /**
   * Stores the status of a message as text, replacing the previous status. The status is retained for `retentionMs`. An
   * engine without time-based retention (RabbitMQ) retains the newest statuses of each topic instead. The status
   * becomes durable before any later acknowledgement does.
   *
   * If `job` is given, a handler that is still running after its message has left the queue cannot overwrite a newer
   * status. Pass '' for a message that is not a job.
   */
  keepStatus(group: string, id: string, status: string, retentionMs: number, job?: string): Promise<void>
  /**
   * Tests whether the engine accepts writes, with a small write that no consumer sees. An engine has this method if it
   * can serve reads while it refuses writes.
   */
  tryWrite?(group: string): Promise<void>
  /** Returns the stored status of a message, or null if no status is stored. */
  status(group: string, id: string, job?: string): Promise<string | null>
  /**
   * Returns the stored status of a message, and whether the message is still queued. The result describes the given job
   * if the engine distinguishes jobs, and otherwise the newest job with this id. If an engine lacks this method, a
   * message is assumed to be queued until it has a final status.
   */
  standing?(group: string, id: string, job?: string): Promise<Standing>
  /**
   * Resolves when the local copy of the message statuses contains everything that was stored before this call. An
   * engine has this method only if `standing` reads from such a copy.
   */
  catchUpStatuses?(): Promise<void>
  /** Calls `wake` whenever the result of `status` may have changed. Returns a function that stops watching. */
  watchStatus(group: string, id: string, wake: () => void): Promise<() => void>
  /**
   * Pauses or resumes a group. While the group is paused, `take` returns no messages. The setting survives restarts if
   * the engine has the `pauses` capability.
   */
  setPaused(group: string, paused: boolean): Promise<void>
  isPaused(group: string): Promise<boolean>
}

/** The result of an upgrade: the number of queues that were replaced, and the number of messages that they held. */
export interface Upgraded {
  readonly queues: number
  readonly messages: number
}

export interface QueueEngine {
  /** The name of the engine: 'sqlite', 'postgres' or 'rabbitmq'. */
  readonly engine: string
  /** Identifies where the messages are stored, so that operators see a topic once even if two engines have it open. Contains no password. */
  readonly location?: string | undefined
  readonly capabilities: QueueCapabilities
  /**
   * Creates a topic, or opens an existing topic and adds any new groups. A new group receives only messages that are
   * appended afterwards.
   */
  declare(options: TopicOptions): Promise<QueueTopic>
  /** Opens a topic that this or another process has declared. Rejects with 'topic-unknown' if there is no such topic. */
  open(name: string): Promise<QueueTopic>
  /** Returns the names of the topics, sorted. */
  topics(): Promise<string[]>
  /**
   * Opens a topic that another process declared, with the given groups, by inspecting the server. An engine has this
   * method if `open` knows only the topics that this process declared.
   *
   * Without groups, the topic can be used for publishing, but is never reported as full. Never creates a topic, and
   * rejects with 'topic-unknown' if the topic does not exist.
   */
  find?(name: string, groups: readonly string[]): Promise<QueueTopic>
  /**
   * Replaces the queues that an earlier release created for these groups. The topic must not be in use during the
   * upgrade. An engine has this method if it cannot upgrade a topic while opening it.
   */
  upgrade?(name: string, groups: readonly string[]): Promise<Upgraded>
  /**
   * Aborts a running upgrade of the stored data, unless it finishes within the timeout for one engine call. Calls that
   * are waiting for the upgrade fail with 'queue-closed'. Call this before `close`. An engine has this method only if
   * its calls can wait for an upgrade.
   */
  endUpgrade?(): void
  /** Closes the client. Calls that are in flight may fail. Leases are left to expire. */
  close(): Promise<void>
}

export const defaultGroup = 'default'

export const messageKeyBytesMax = 512
/** The maximum length of a message id, which consists of visible ASCII characters. */
export const messageIdCharactersMax = 128
/** The highest size limit that a user may configure for one message body, in bytes. */
export const messageBytesLimit = 16 * 1024 ** 2
export const headerBytesMax = 16 * 1024
export const reasonCharactersMax = 1_000
export const partitionsLimit = 1_024
/** The highest value that a user may configure for `messagesMax`. */
export const messagesMaxLimit = 1_000_000_000
const groupsLimit = 64
export const leaseTtlMsMin = 100
export const leaseTtlMsMax = 3_600_000

const topicPattern = /^[a-z][a-z0-9]*(?:[._-][a-z0-9]+)*$/

/**
 * A name has up to 64 characters: lower-case letters and digits, with dots, dashes or underscores between them. Throws
 * 'topic-invalid'.
 */
export function checkQueueName(what: 'topic' | 'group' | 'schedule', name: unknown): asserts name is string {
  if (typeof name === 'string' && name.length <= 64 && topicPattern.test(name)) return
  throw new HeadraceError(
    'topic-invalid',
    `The ${what} name ${JSON.stringify(name)} is not valid: use up to 64 lower-case letters and digits, with dots, dashes or underscores between them.`,
  )
}

/** Throws 'topic-invalid' or 'option-invalid', in the same way for every engine. */
export function checkTopic({ name, partitions, groups, messagesMax, reusesIds = false }: TopicOptions): void {
  checkQueueName('topic', name)
  if (typeof reusesIds !== 'boolean') throw new HeadraceError('option-invalid', `reusesIds of topic '${name}' must be true or false.`)
  checkPositiveInteger(`partitions of topic '${name}'`, partitions, partitionsLimit)
  checkPositiveInteger(`messagesMax of topic '${name}'`, messagesMax, messagesMaxLimit)
  if (groups.length < 1 || groups.length > groupsLimit)
    throw new HeadraceError('topic-invalid', `The topic '${name}' needs 1 to ${groupsLimit} groups of consumers, not ${groups.length}.`)
  for (const group of groups) checkQueueName('group', group)
}

/** Returns true if an append was refused because one of its messages is too large or invalid. */
export const isMessageSpecific = ({ code }: HeadraceError): boolean => code === 'message-too-large' || code === 'message-invalid'

/** Returns true if this message caused an append to be refused. The others can then be appended without it. */
export const isCausedBy = ({ id }: Pick<NewMessage, 'id'>, error: HeadraceError): boolean =>
  isMessageSpecific(error) && error.details?.['id'] === id

export const queueClosed = (): HeadraceError => new HeadraceError('queue-closed', 'The queue is closed: do not use it after close().')

export const topicUnknown = (name: string): HeadraceError =>
  new HeadraceError('topic-unknown', `There is no topic '${name}'. Declare it first, with its number of partitions.`, {
    details: { topic: name },
  })

export const groupUnknown = (topic: string, group: string): HeadraceError =>
  new HeadraceError('topic-unknown', `The topic '${topic}' has no group '${group}'. Declare the topic with it.`, {
    details: { topic, group },
  })

export const partitionsDiffer = (name: string, existing: number, requested: number): HeadraceError =>
  new HeadraceError(
    'topic-differs',
    `The topic '${name}' has ${existing} partitions, not ${requested}. Declare it with ${existing}, or use a topic of another name.`,
    { details: { topic: name, partitions: existing } },
  )

export const fullRetryAfterMs = 1_000

export const topicFull = (topic: string): HeadraceError =>
  new HeadraceError(
    'queue-full',
    `The topic '${topic}' has reached its message limit in this key's partition. Publish the message again later.`,
    {
      retryAfterMs: fullRetryAfterMs,
    },
  )

export const queueLeaseLost = (topic: string, group: string, partition: number): HeadraceError =>
  new HeadraceError(
    'lease-lost',
    `The lease of partition ${partition} of topic '${topic}' for group '${group}' has ended. Stop working on its messages: another consumer has them.`,
    { details: { topic, group, partition } },
  )

function checkPositiveInteger(name: string, value: number, max: number): void {
  if (Number.isSafeInteger(value) && value >= 1 && value <= max) return
  throw new HeadraceError('option-invalid', `${name} must be a whole number from 1 to ${max}, not ${String(value)}.`, {
    details: { option: name },
  })
}
