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
  /** This field must come last in the JSON text, because SQL statements search for it there. */
  readonly job?: string
  /** For a dead letter, the stay that ended in failure (see `queuedIdentityOf`). */
  readonly death?: string
}

export const unknownStatus: MessageStatus = Object.freeze({ state: 'unknown', progress: null, result: null, reason: null })

export const cancelledText = (job: string): string => `{"state":"cancelled","job":"${job}"}`
/** Like `cancelledText`, but `job` and the result are SQL expressions. */
export const cancelledSql = (job: string): string => `'${cancelledText(`' || ${job} || '`)}'`
/** This time is fixed, because the caller that cancels has no consumer options. */
export const cancelledRetentionMs = 3_600_000
/** The prefix of the stored status text of every message in the state 'done'. */
export const donePrefix = '{"state":"done"'

export const parseStatus = (text: string | null): StoredStatus & MessageStatus => ({
  ...unknownStatus,
  job: '',
  ...(text === null || text === '' ? {} : (JSON.parse(text) as StoredStatus)),
})
