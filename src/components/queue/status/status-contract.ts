/** The status of a queue message. Consumers and engines write the status, and `status.ts` reads it. */
import type { DeathReason } from '../contract.ts'

export interface MessageStatus {
  /**
   * The state of the message:
   * - 'open': the message is waiting or is being handled.
   * - 'done': its handler has returned.
   * - 'dead': the message is a dead letter.
   * - 'cancelled': the message was cancelled or purged.
   * - 'unknown': neither the message nor a status exists. The message has not been published yet, was not tracked, or
   *   its status has expired.
   */
  readonly state: 'open' | 'done' | 'dead' | 'cancelled' | 'unknown'
  /** The latest progress that the message's handler reported. Null before the first report. */
  readonly progress: unknown
  /** The return value of the message's handler. Null if the handler returned nothing. */
  readonly result: unknown
  /** The reason why the message became a dead letter, or why its result could not be stored. */
  readonly reason: DeathReason | null
}

/** A message status in the form that the engine stores. */
export interface StoredStatus extends Partial<MessageStatus> {
  /**
   * The job (one publication of a reused message id) that this status belongs to. This field must come last in the JSON
   * text, because SQL statements search for it there.
   */
  readonly job?: string
  /**
   * For a dead letter, identifies the stay in the queue that ended in failure. A stay lasts from a publication or a
   * redrive until the message leaves the queue.
   */
  readonly death?: string
}

export const unknownStatus: MessageStatus = Object.freeze({ state: 'unknown', progress: null, result: null, reason: null })

/** Returns the status text that a queue engine stores when it cancels a message whose status is tracked. */
export const cancelledText = (job: string): string => `{"state":"cancelled","job":"${job}"}`
/** Like `cancelledText`, but returns the status text of a cancelled message as a SQL expression. `job` is a SQL expression too. */
export const cancelledSql = (job: string): string => `'${cancelledText(`' || ${job} || '`)}'`
/**
 * How long the status of a cancelled message is retained, in milliseconds. The value is fixed, because the caller that
 * cancels has no consumer options.
 */
export const cancelledRetentionMs = 3_600_000
/** The prefix of the stored status text of every message in the state 'done'. */
export const donePrefix = '{"state":"done"'

export const parseStatus = (text: string | null): StoredStatus & MessageStatus => ({
  ...unknownStatus,
  job: '',
  ...(text === null || text === '' ? {} : (JSON.parse(text) as StoredStatus)),
})
