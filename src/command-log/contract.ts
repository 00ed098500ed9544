/**
 * What the write path asks of a log that other programs write and read: Kafka, RocketMQ.
 * A log stands beside the path. Commands over HTTP do not go through it.
 *
 *   commands in   a reader gives entries. The commit that holds their outcomes keeps their
 *                 position too; where a log has no positions, they are acknowledged after it.
 *   events out    a writer publishes one page of a topic at a time.
 *
 * What must hold on every engine:
 * - The entries of a lane come in their order, and none is left out in silence.
 * - An engine connects at its first call. Every call ends within a bound of the engine.
 * - No error carries a password.
 */
import type { HeadraceError } from '../std/errors/errors.ts'
import { fieldOf } from '../std/errors/thrown.ts'

export interface LogCapabilities {
  /** A reader goes on from positions that home keeps. Without it messages come again until they are acknowledged. */
  readonly positions: boolean
  /** A page and its receipt are published together or not at all, and a new writer fences the older ones. Without it a page may be published twice. */
  readonly receipts: boolean
}

export interface LogEngine {
  readonly kind: 'log'
  /** 'kafka', 'rocketmq'. */
  readonly engine: string
  readonly capabilities: LogCapabilities
  /** The topics that the commands of this app are read from. Asks no server. */
  commandTopics(app: string): readonly string[]
  /** Rejects when the log does not answer, or a topic is missing or unfit. The caller tries again. */
  reader(options: ReaderOptions): Promise<LogReader>
  /** As `reader`. */
  writer(options: WriterOptions): Promise<LogWriter>
  /** Ends all connections; calls under way fail with 'queue-closed'. */
  close(): Promise<void>
}

export interface ReaderOptions {
  readonly app: string
  /** By lane: the position of the last entry that home has. */
  readonly positions: ReadonlyMap<string, string>
}

export interface LogReader {
  /**
   * The next entries; none when it has waited for a while. One call at a time. Never rejects: `trouble` tells of failures.
   * It asks for no more of the lanes in `paused`; a log without `positions` gives no more of them anyway.
   */
  read(paused?: ReadonlySet<string>): Promise<LogEntry[]>
  /** Without `positions`: home has the messages of these entries. Never rejects: an entry whose acknowledgement is lost comes again. */
  acknowledge?(entries: readonly LogEntry[]): Promise<void>
  /** Why the log, or a part of it, cannot be read now; null when it can. */
  readonly trouble: HeadraceError | null
  /** Messages that wait in the log, as of the last read; null where the engine cannot tell. */
  readonly behind: number | null
  /**
   * A time of `performance.now()`. Whatever any reader has given before that time has come
   * again by now, if it ever will. Infinity when nothing can come again; null while that is not known.
   */
  readonly settledAt: number | null
  /** Ends `read` at once, and gives acknowledgements on their way a moment. */
  close(): Promise<void>
}

export interface LogEntry {
  /** What orders it: a partition, a queue. */
  readonly lane: string
  /** Where a reader goes on behind this entry, in a form that only the engine knows; '' without `positions`. */
  readonly position: string
  /** Null for an entry that only moves the position: the start of a lane, an aborted transaction. */
  readonly message: LogMessage | null
}

/** The headers of a message that say something of its command. */
export const commandHeaders: readonly string[] = ['type', 'id', 'tenant', 'caller', 'traceparent']

export interface LogMessage {
  readonly topic: string
  /** Names this message in its log, at each delivery: up to 128 visible ASCII characters. The id of a command that has no header `id`. */
  readonly id: string
  /** Where a person finds it, as in "offset 17 of shop.commands/3". */
  readonly place: string
  /** As its producer gave it; '' for none. */
  readonly key: string
  /** Those of `commandHeaders` that it has. */
  readonly headers: Readonly<Record<string, string>>
  /** Null when it has none. */
  readonly body: Buffer | null
}

export interface WriterOptions {
  readonly app: string
  readonly topic: string
}

export interface LogWriter {
  /** With `receipts`: that of the last page which an earlier writer of this topic has published. Else null. */
  readonly receipt: string | null
  /**
   * Resolves when the log has the page; events of one key keep their order. One call at a time.
   * After a rejection the log may have it, and the writer is only closed. An event that the log
   * will never take is named: 'message-too-large' or 'message-invalid', with its id as `details.id`.
   * Without `receipts`, `confirmed` hears of each event that the log has, also in a page that fails.
   */
  publish(events: readonly LogEvent[], receipt: string, confirmed?: (event: LogEvent) => void): Promise<void>
  /** Ends a `publish` at once. */
  close(): Promise<void>
}

export interface LogEvent {
  readonly key: string
  /** The same whenever the event is published. It is sent as the header `id`, unless the event has that header. */
  readonly id: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: string
}

export const isLog = (engine: unknown): engine is LogEngine => fieldOf(engine, 'kind') === 'log'

/** The topic of an app's commands, where none is named. */
export const commandTopic = (app: string): string => `${app}.commands`
