/**
 * The interface that the write path requires from a log, Kafka or RocketMQ, which other programs also write and read. A
 * log is an additional source of commands. Commands that arrive over HTTP do not pass through the log.
 *
 *   commands in   A reader returns entries. The commit that stores their outcomes also stores their
 *                 position. If the log has no positions, the entries are acknowledged after the commit.
 *   events out    A writer publishes the events of a topic, one page (a batch of events) at a time.
 *
 * A *lane* is a sequence that is kept in order and read separately: a Kafka partition or a RocketMQ queue. A *receipt* is a
 * record that lists the events of a published page.
 *
 * Every engine must guarantee:
 * - The entries of a lane are delivered in order, and no entry is skipped silently.
 * - The engine connects on its first call. Every call finishes within a timeout that the engine sets, plus the time for
 *   which a broker throttles the client.
 * - No error contains a password.
 */
import type { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'

export interface LogCapabilities {
  /**
   * True if reading the log resumes from positions that are stored in home. If false, messages are redelivered until
   * they are acknowledged.
   */
  readonly positions: boolean
  /**
   * True if a page of events is published atomically with a receipt that lists those events, and a new writer fences
   * all older writers. If false, a page may be published twice.
   */
  readonly receipts: boolean
}

export interface LogEngine {
  readonly kind: 'log'
  /** The name of the engine: 'kafka' or 'rocketmq'. */
  readonly engine: string
  readonly capabilities: LogCapabilities
  /** Returns the topics from which the app's commands are read. This call does not contact a server. */
  commandTopics(app: string): readonly string[]
  /** Rejects if the log does not respond, or if a topic is missing or unsuitable. The caller is responsible for retrying. */
  reader(options: ReaderOptions): Promise<LogReader>
  /** Rejects if the log does not respond, or if the topic is missing or unsuitable. The caller is responsible for retrying. */
  writer(options: WriterOptions): Promise<LogWriter>
  /** Closes all connections. Calls that are in flight fail with 'queue-closed'. */
  close(): Promise<void>
}

export interface ReaderOptions {
  readonly app: string
  /** The app's partition. Each partition of an app has its own reader, which reads all lanes. */
  readonly partition?: number | undefined
  /** For each lane, the position of the last entry that was committed to home. The owner updates this map after each commit. */
  readonly positions: ReadonlyMap<string, string>
}

export interface LogReader {
  /**
   * Returns the next entries of the log, or an empty array if none arrive within a short wait. Calls must not overlap.
   * Never rejects: failures are reported in `trouble`.
   *
   * No further entries are fetched from the lanes in `paused`. A log without positions delivers no further entries from
   * those lanes anyway.
   */
  read(paused?: ReadonlySet<string>): Promise<LogEntry[]>
  /**
   * Acknowledges entries after their messages were committed to home. Only logs without the `positions` capability have
   * this method. Never rejects: if an acknowledgement is lost, the entry is redelivered.
   */
  acknowledge?(entries: readonly LogEntry[]): Promise<void>
  /** The error that currently prevents reading all or part of the log, or null if reading works. */
  readonly trouble: HeadraceError | null
  /** The number of messages that were waiting in the log at the last read, or null if the engine cannot determine it. */
  readonly behind: number | null
  /** The age of the oldest message that is being read, in milliseconds. 0 if there is no such message, and null while the age is unknown. */
  readonly lagMs?: number | null | undefined
  /**
   * The time up to which redeliveries are complete, as a value of `performance.now()`. A message that any consumer
   * received from the log before this time has either been redelivered already or will never be redelivered. Infinity
   * if no message can be redelivered any more, and null while this is unknown.
   */
  readonly settledAt: number | null
  /** A pending `read` returns immediately, and acknowledgements in flight get a short time to complete. */
  close(): Promise<void>
}

export interface LogEntry {
  readonly lane: string
  /**
   * The position from which reading resumes after this entry, in the engine's format. A log without the `positions`
   * capability may use it to detect skipped messages. Home does not store the position ''.
   */
  readonly position: string
  /** Null if the entry only advances the position, for example at the start of a lane or past an aborted transaction. */
  readonly message: LogMessage | null
}

/** Separates RocketMQ's positions, which have other forms, from those of a log that the app has read before or reads later. */
export const rocketmqLanePrefix = 'rocketmq:'

/** The names of the message headers that describe the command in a message. */
export const commandHeaders: readonly string[] = ['type', 'id', 'tenant', 'caller', 'traceparent']

export interface LogMessage {
  readonly topic: string
  /**
   * Identifies the message within its log, and is the same for every delivery. It has up to 128 visible ASCII
   * characters. It serves as the command id if the message has no `id` header.
   */
  readonly id: string
  /** The location of the message in human-readable form, such as "offset 17 of shop.commands/3". */
  readonly place: string
  /** The message key as the producer set it, or '' if the message has no key. */
  readonly key: string
  /** The message's headers, limited to the names in `commandHeaders`. */
  readonly headers: Readonly<Record<string, string>>
  /** Null if the message has no body. */
  readonly body: Buffer | null
  /** Set if the engine could not decompress or decode the body. It says why, and the message becomes a dead event. */
  readonly undecodable?: string | undefined
}

export interface WriterOptions {
  readonly app: string
  readonly topic: string
  /** True if the app reads its own commands from this topic. */
  readonly isCommandTopic?: boolean | undefined
  /** The app's partition, or the id of an outbox. Writers that differ in it do not fence each other, and have separate receipts. */
  readonly partition?: number | undefined
}

export interface LogWriter {
  /**
   * The receipt of the last page that an earlier writer published to this topic. Null if there is no such page, or if
   * the log lacks the `receipts` capability.
   */
  readonly receipt: string | null
  /** The size limit of the next page, if the writer has one. A page with a single event may be larger. */
  readonly pageBytesMax?: number | undefined
  /**
   * Publishes a page of events, and resolves when the log has stored the page. Events with the same key keep their
   * order. Calls must not overlap.
   *
   * After a rejection, the log may still have stored the page, and the writer can only be closed. If the log
   * permanently refuses an event, the error is 'message-too-large' or 'message-invalid', and `details.id` is the
   * event's id.
   *
   * A log without the `receipts` capability calls `confirmed` for each event that it has stored, even if the rest of
   * the page fails.
   */
  publish(events: readonly LogEvent[], receipt: string, confirmed?: (event: LogEvent) => void): Promise<void>
  /** Closes the writer, and immediately aborts a `publish` that is in flight. */
  close(): Promise<void>
}

export interface LogEvent {
  readonly key: string
  /**
   * Identifies the event, and stays the same if the event is published again. It is sent as the `id` header, unless the
   * event already has that header.
   */
  readonly id: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: string
}

export const isLog = (engine: unknown): engine is LogEngine => fieldOf(engine, 'kind') === 'log'

export const commandTopic = (app: string): string => `${app}.commands`

/**
 * Returns a negative number if `a` is before `b` in their lane, zero at the same place, and otherwise a positive number.
 * Returns NaN if the topic was recreated between the two positions.
 *
 * `headrace partitions set` compares positions, and has no engine to ask. So all engines with the `positions`
 * capability use the form `topic id:offset:epoch`, in which the epoch is -1 if it is unknown. An optional fourth field
 * overrides the topic id (`kafka/cursors.ts`).
 */
export function comparePositions(a: string, b: string): number {
  const [firstA, offsetA, epochA, topicA = firstA] = a.split(':')
  const [firstB, offsetB, epochB, topicB = firstB] = b.split(':')
  if (firstA !== firstB && topicA !== topicB) return Number.NaN
  // The epoch counts first, because a truncated lane uses its offsets again in a later epoch.
  const byEpoch = epochA === '-1' || epochB === '-1' ? 0 : Number(epochA) - Number(epochB)
  return byEpoch || Number(offsetA) - Number(offsetB)
}
