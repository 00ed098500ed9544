/**
 * What the queue part, and the write path, ask of an engine that keeps messages.
 *
 * A *topic* is a set of partitions. Messages with a key go to the partition of
 * that key (`partition.ts`), and are handled in order. Messages without a key go
 * to the *shared* partition, which has no order. Each *group* of consumers gets
 * every message that is appended after the group was declared.
 *
 * What must hold on every engine:
 *
 * - `append` resolves when its messages are durable: fsync, commit, or the
 *   confirm of a quorum. An append that rejects may have kept any of them; the
 *   caller appends them again under their ids, in order.
 * - An ordered partition has one lease per group at a time, with an epoch that is
 *   higher than that of every lease before, over restarts too. It gives messages
 *   in the order in which they were appended; those of one call in the order
 *   given. Positions grow in that order, over leases too.
 * - The shared partition has a lease for each consumer that asks. A message goes
 *   to one of them, the urgent ones first, in the order of `takeOrder`.
 * - What was not acknowledged when a lease ends goes to the next one, in order.
 *   If the lease was not released, what it had given out comes `interrupted`.
 * - A lease that is over can neither take nor acknowledge nor bury: 'lease-lost'.
 * - Every call ends within a bound of the engine, and no error carries a password.
 *
 * What an engine cannot do is a flag of `QueueCapabilities`.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import type { OldCapabilities } from '../deprecated/queue/capabilities.ts'
import type { ScheduleRule } from './schedules/schedule-contract.ts'

export interface QueueCapabilities extends OldCapabilities {
  /** A lease ends `ttlMs` after its last extension. Without it (RabbitMQ) a lease ends with the connection of its holder. */
  readonly expires: boolean
  /** An id that still waits in its partition is not appended twice. Without it a repeated append is delivered twice. */
  readonly dedupes: boolean
  /** `messagesMax` is exact, and once a message of a call is refused, so are the later ones of its partition. Without it the bound is near, and a refusal may leave a gap. */
  readonly exactBounds: boolean
  /** `open` knows topics that were declared by others, and `topics` lists them. Without it each process declares what it uses. */
  readonly remembersTopics: boolean
  /** `setPaused` reaches every consumer of a group. Without it a consumer is paused in its own process only. */
  readonly pauses: boolean
}

/** How urgent a message without a key is. Names, since the numbers of other queues count in both directions. */
export type Priority = 'high' | 'normal' | 'low'

/** The partitions of messages without a key. */
export const sharedPartitions: Readonly<Record<Priority, number>> = Object.freeze({ normal: -1, high: -2, low: -3 })
/** A lease of this one is for all of them. */
export const sharedPartition = sharedPartitions.normal

/** A partition as people read it. */
export function partitionName(partition: number): string {
  if (partition >= 0) return String(partition)
  if (partition === sharedPartition) return 'shared'
  return partition === sharedPartitions.high ? 'shared-high' : 'shared-low'
}

/** Attributes of CloudEvents (`type`, `source`, `subject` …), `traceparent`, and others: short texts by lower-case name. */
export type MessageHeaders = Readonly<Record<string, string>>

export interface NewMessage {
  /** From 0; without a key `sharedPartition` or below. */
  readonly partition: number
  /** What orders it: messages with one key keep their order. '' for none. */
  readonly key: string
  /** Names the message for good: a message that is sent again keeps its id. */
  readonly id: string
  readonly headers: MessageHeaders
  /** Text; JSON where the queue part wrote it. Storable in every database (no zero character, well-formed). */
  readonly body: string
  /** Milliseconds since 1970, on the clock of the producer. */
  readonly publishedAt: number
  /** Milliseconds since 1970 before which nobody gets it; null or past for at once. It takes its place in the order when it is due. */
  readonly availableAt: number | null
}

/** How often a message was tried before, as far as that is on record. */
export interface Tries {
  /** Tries that failed, or whose process died. */
  readonly attempts: number
  /** Those whose process died. */
  readonly crashes: number
}

export interface Tried extends Tries {
  readonly message: QueueMessage
}

export interface QueueMessage extends NewMessage, Tries {
  readonly position: number
  /** A consumer died that had it: perhaps with its handler at work, which `attempts` does not count yet. */
  readonly interrupted: boolean
  /** How often it came back from the dead letters. */
  readonly redriven: number
  /** Why it cannot be a message of ours, when somebody else wrote it badly; null otherwise. The consumer buries it with this reason. */
  readonly malformed: string | null
}

/** What became of one message of an `append`, in the order given: it is durable; its id waits already; or its partition holds `messagesMax`. */
export type Appended = 'kept' | 'duplicate' | 'full'

export interface TopicOptions {
  readonly name: string
  /** Fixed when the topic is made; another number is refused ('topic-differs'). */
  readonly partitions: number
  /** Groups that must exist; those that exist already stay. */
  readonly groups: readonly string[]
  /** Messages that one partition holds for its slowest group, delayed ones included; past it 'full'. A repeated declaration sets it anew. */
  readonly messagesMax: number
  /** Whether each message is a job of its own (`job-identity.ts`). A declaration without it keeps what is stored; false for a new topic. */
  readonly reusesIds?: boolean | undefined
}

export interface LeaseOptions {
  readonly group: string
  readonly partition: number
  /** How long the lease lasts unless it is extended. */
  readonly ttlMs: number
}

/** Where a message is: enough to acknowledge it. */
export type MessagePosition = Pick<QueueMessage, 'partition' | 'position'>

export interface TakeOptions {
  /** Messages in the batch. */
  readonly messagesMax: number
  /** Bytes of bodies in the batch; the first message counts always. */
  readonly bytesMax: number
  /** How long to wait for the first message; 0 does not wait. Then the batch is empty. */
  readonly waitMs: number
  /** Ends the waiting; the batch is then empty. */
  readonly signal?: AbortSignal
}

export interface DeathReason {
  /** A code for programs, such as 'handler-failed' or 'message-malformed'. */
  readonly code: string
  /** For people. At most `reasonCharactersMax`. */
  readonly message: string
  /** How often it was tried. */
  readonly attempts: number
}

/** The right to consume one partition of one group; of the shared partition, a part of it. */
export interface QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  /**
   * Aborts as soon as the engine knows that the lease is gone (a lost
   * connection that carries it, a takeover that it noticed). It may be gone
   * before that: the database of the handler decides.
   */
  readonly lost: AbortSignal
  /**
   * Shared partition, where the engine limits how long a message is held: those up to this
   * position have too little time left to begin, and are to be put back. 0 for none.
   */
  readonly overdue?: number
  /** The messages after the last one taken, in order. One call at a time. Rejects with 'lease-lost'. */
  take(options: TakeOptions): Promise<QueueMessage[]>
  /** These messages are done; or all that an ordered lease has up to a position. Resolves when no other lease would get them. */
  acknowledge(done: readonly MessagePosition[] | number): Promise<void>
  /**
   * Writes down how often messages were tried, so that their next try may begin.
   * False when the engine can do so only by putting them back: they come again,
   * to whoever is free.
   */
  record(tried: readonly Tried[]): Promise<boolean>
  /** Shared partition: gives a message back with its tries, for whoever is free after `delayMs`. */
  putBack(message: QueueMessage, tries: Tries, delayMs: number): Promise<void>
  /** Moves a message that was taken to the dead letters of the group, which acknowledges it. Whatever crashes, it is in one of both places. */
  bury(message: QueueMessage, reason: DeathReason): Promise<void>
  /** Lets the lease last `ttlMs` from now; false when it is gone. */
  extend(): Promise<boolean>
  /** Gives what is left to whoever asks next. */
  release(): Promise<void>
}

/** A dead letter of a group. */
export interface DeadMessage {
  /** Names the letter, for `redrive` and `drop`. */
  readonly letter: string
  readonly message: QueueMessage
  readonly reason: DeathReason
  /** Milliseconds since 1970. */
  readonly diedAt: number
}

export interface DeadLetterQuery {
  readonly group: string
  /** Letters after this one, in the order in which they died. */
  readonly after?: string
  readonly limit: number
}

export interface RedriveOptions extends Pick<DeadLetterQuery, 'group' | 'limit'> {
  readonly letters?: readonly string[]
}

/** What an engine knows of an id in a group, all of one moment. */
export interface Standing {
  /** As `keepStatus` was given it, or as the engine keeps it of a tracked message that it gives up. */
  readonly status: string | null
  /** The message that waits, is delayed or is being handled. 'gone': there is none. 'unseen': there may be one that the engine cannot see. */
  readonly queued: Queued | 'gone' | 'unseen'
}

/** Tells a message from others of its id (`job-identity.ts`). */
export interface Queued {
  readonly job: string
  readonly stay: string
}

export interface PartitionCounts {
  readonly partition: number
  /** Messages that are not acknowledged; delayed ones not included. */
  readonly depth: number
  /** Messages that are not yet due. */
  readonly delayed: number
  readonly dead: number
  /** When the oldest message that is not acknowledged was published, in milliseconds since 1970; null when none waits or the engine cannot tell. */
  readonly oldestPublishedAt: number | null
  /** Messages that the group has acknowledged since it was declared; null where the engine does not tell. */
  readonly acknowledged: number | null
  /** The epoch of the newest lease; 0 before the first, or where the engine does not tell. */
  readonly epoch: number
  /** Leases that live: of an ordered partition at most one. */
  readonly leases: number
}

/** Depth and age of a topic, as one group sees it. */
export interface GroupCounts {
  readonly topic: string
  readonly group: string
  readonly paused: boolean
  /** In the order of `allPartitions`: those without a key are the last. */
  readonly partitions: readonly PartitionCounts[]
}

/** How the consumers of a group share a topic. */
export interface Sharing {
  readonly consumers: number
  /** The ordered partitions that have no live lease. */
  readonly free: readonly number[]
}

export interface QueueTopic {
  readonly name: string
  readonly partitions: number
  /** Made in the first format of its engine. Such a topic keeps the hash by which it places keys (`partition.ts`). */
  readonly isFirstFormat?: boolean
  /** As stored when the topic was opened. */
  readonly reusesIds?: boolean
  /**
   * Keeps messages durably, in the order given. The answers stand in the same
   * order. An engine that refuses all of them for one names that one: `isCausedBy`.
   */
  append(messages: readonly NewMessage[]): Promise<Appended[]>
  /**
   * Does what `rule` makes of the record of a schedule, with no other change of that
   * record in between. 'queue-full' leaves the record as it is: try again. Without a
   * rule it appends when `at` is later than all times before, but not at the first call.
   */
  appendDue(schedule: string, at: number, message: NewMessage, rule?: ScheduleRule): Promise<void>
  /**
   * `append` in a transaction of the user's, on a client of theirs: the messages
   * are there if and only if it commits. Where the engine can.
   */
  appendWithin?(transaction: unknown, messages: readonly NewMessage[]): Promise<Appended[]>
  /** Null while another consumer has the partition. */
  lease(options: LeaseOptions): Promise<QueueLease | null>
  groups(): Promise<string[]>
  /** Consumers of the group: leases of the shared partition that live. */
  consumers(group: string): Promise<number>
  /** `consumers`, and what is free. Where the engine answers all calls of one moment together. */
  sharing?(group: string): Promise<Sharing>
  /** Depth and age of every partition, as the group sees it, in the order of `allPartitions`. */
  counts(group: string): Promise<PartitionCounts[]>
  /** The next messages of a partition, without taking them. 'queue-unsupported' where some may wait that the engine cannot show so (RabbitMQ). */
  peek(group: string, partition: number, limit: number): Promise<QueueMessage[]>
  /** Delayed messages of a group, the next ones first; `availableAt` tells when each is due. */
  delayed(group: string, limit: number): Promise<QueueMessage[]>
  /** Lets a delayed message be due at another time, for every group. False when none is delayed under this id. */
  reschedule(id: string, dueAt: number): Promise<boolean>
  /** Gives up the messages with these ids, for every group: those that wait or are delayed, and not those that a consumer has. Returns how many. */
  cancel(ids: readonly string[]): Promise<number>
  deadLetters(query: DeadLetterQuery): Promise<DeadMessage[]>
  /**
   * Appends dead letters for their group alone, in the order in which they were
   * appended first, and takes them out of the dead letters: those named, or
   * else the first `limit`. Of those named it takes the first `limit` in that order. Returns how many.
   */
  redrive(options: RedriveOptions): Promise<number>
  /** Gives dead letters up. Returns how many there were. */
  drop(options: { readonly group: string; readonly letters: readonly string[] }): Promise<number>
  /** Acknowledges all that waits for a group, whoever holds its leases. Returns how many. Messages that are not yet due and dead letters stay. One that rejects may have done a part. */
  purge(group: string): Promise<number>
  /**
   * Keeps how a message stands, as a text, instead of what was kept before. For
   * `retentionMs`; where the engine counts no time (RabbitMQ), the newest of a
   * topic are kept. Durable before an acknowledgement that follows. With `job`
   * ('' for a message that is none), a handler that outlives its message changes no newer status.
   */
  keepStatus(group: string, id: string, status: string, retentionMs: number, job?: string): Promise<void>
  /** A small write that no consumer sees. Where an engine may answer reads while it refuses writes. */
  tryWrite?(group: string): Promise<void>
  /** What is kept of a message; null for nothing. */
  status(group: string, id: string, job?: string): Promise<string | null>
  /** Of this job if the engine tells jobs apart, or else of the newest. Without it a message is taken to wait until its status has ended. */
  standing?(group: string, id: string, job?: string): Promise<Standing>
  /** Where `standing` answers from a copy: resolves when the copy has all that was kept before. */
  catchUpStatuses?(): Promise<void>
  /** Calls back whenever `status` may answer something else; returns the way to stop. */
  watchStatus(group: string, id: string, wake: () => void): Promise<() => void>
  /** While it is paused, `take` of the group gives nothing. It outlives restarts. */
  setPaused(group: string, paused: boolean): Promise<void>
  isPaused(group: string): Promise<boolean>
}

/** How many queues were replaced, and how many messages they held. */
export interface Upgraded {
  readonly queues: number
  readonly messages: number
}

export interface QueueEngine {
  /** 'sqlite', 'postgres', 'rabbitmq'. */
  readonly engine: string
  readonly capabilities: QueueCapabilities
  /** Makes a topic, or opens it and adds the groups that are new. A new group begins with the next message. */
  declare(options: TopicOptions): Promise<QueueTopic>
  /** Opens a topic that was declared before, here or elsewhere: 'topic-unknown'. */
  open(name: string): Promise<QueueTopic>
  /** Names of the topics, sorted. */
  topics(): Promise<string[]>
  /**
   * Where `open` knows only what this process declared: opens a topic that
   * another one declared, with some of its groups, by looking; without any, to
   * publish: then nothing says when it is full. Makes nothing. 'topic-unknown'.
   */
  find?(name: string, groups: readonly string[]): Promise<QueueTopic>
  /** Where opening a topic cannot upgrade it: replaces the queues that an earlier release made for these groups. Nobody may use the topic meanwhile. */
  upgrade?(name: string, groups: readonly string[]): Promise<Upgraded>
  /** Before `close`, where calls can wait for an upgrade of what is stored: gives it the time of one call, and ends it then. Those calls get 'queue-closed'. */
  endUpgrade?(): void
  /** Closes the client; calls under way may fail. Leases run out by themselves. */
  close(): Promise<void>
}

/** The group of consumers where none is named. */
export const defaultGroup = 'default'

/** Longest key, in bytes of UTF-8. */
export const messageKeyBytesMax = 512
/** Longest id: visible ASCII. */
export const messageIdCharactersMax = 128
/** Highest bound that a user may set for one body, in bytes. */
export const messageBytesLimit = 16 * 1024 ** 2
/** Names and values of all headers together, in bytes. */
export const headerBytesMax = 16 * 1024
export const reasonCharactersMax = 1_000
export const partitionsLimit = 1_024
/** Highest bound of a partition, in messages. */
export const messagesMaxLimit = 1_000_000_000
const groupsLimit = 64
export const leaseTtlMsMin = 100
export const leaseTtlMsMax = 3_600_000

const topicPattern = /^[a-z][a-z0-9]*(?:[._-][a-z0-9]+)*$/

/** Names of topics, groups and schedules: up to 64 lower-case letters and digits, with dots, dashes or underscores between them. Throws 'topic-invalid'. */
export function checkQueueName(what: 'topic' | 'group' | 'schedule', name: unknown): asserts name is string {
  if (typeof name === 'string' && name.length <= 64 && topicPattern.test(name)) return
  throw new HeadraceError(
    'topic-invalid',
    `The ${what} name ${JSON.stringify(name)} is not valid: use up to 64 lower-case letters and digits, with dots, dashes or underscores between them.`,
  )
}

/** What every driver checks of a declaration. Throws 'topic-invalid' and 'option-invalid'. */
export function checkTopic({ name, partitions, groups, messagesMax, reusesIds = false }: TopicOptions): void {
  checkQueueName('topic', name)
  if (typeof reusesIds !== 'boolean') throw new HeadraceError('option-invalid', `reusesIds of topic '${name}' must be true or false.`)
  checkPositiveInteger(`partitions of topic '${name}'`, partitions, partitionsLimit)
  checkPositiveInteger(`messagesMax of topic '${name}'`, messagesMax, messagesMaxLimit)
  if (groups.length < 1 || groups.length > groupsLimit)
    throw new HeadraceError('topic-invalid', `The topic '${name}' needs 1 to ${groupsLimit} groups of consumers, not ${groups.length}.`)
  for (const group of groups) checkQueueName('group', group)
}

/** Whether an append was refused for what one of its messages is. */
export const isMessageSpecific = ({ code }: HeadraceError): boolean => code === 'message-too-large' || code === 'message-invalid'

/** Whether an append was refused for what this message is: the others may be appended without it. */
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

/** How long a publisher that is refused had better wait, in milliseconds. */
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
