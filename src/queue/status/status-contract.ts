/** The status of a message, as consumers and engines write it and `status.ts` reads it. */
import type { DeathReason } from '../contract.ts'

export interface MessageStatus {
  /**
   * 'open' while it waits or is handled; 'done' when its handler has returned; 'dead' when it is a
   * dead letter; 'cancelled' after a cancel or a purge. 'unknown' when neither the message nor a
   * status is there: it was not published yet, was not tracked, or its status has expired.
   */
  readonly state: 'open' | 'done' | 'dead' | 'cancelled' | 'unknown'
  /** What its handler reported last; null before. */
  readonly progress: unknown
  /** What its handler returned; null for nothing. */
  readonly result: unknown
  /** Why it is dead, or why its result could not be kept. */
  readonly reason: DeathReason | null
}

/** As the engine keeps it. */
export interface StoredStatus extends Partial<MessageStatus> {
  /** Last in the text, where SQL looks for it. */
  readonly job?: string
  /** Of a dead letter: the stay that has ended so. */
  readonly death?: string
}

export const unknownStatus: MessageStatus = Object.freeze({ state: 'unknown', progress: null, result: null, reason: null })

/** What an engine keeps of a tracked message that it gives up. */
export const cancelledText = (job: string): string => `{"state":"cancelled","job":"${job}"}`
/** The same in SQL, of an expression. */
export const cancelledSql = (job: string): string => `'${cancelledText(`' || ${job} || '`)}'`
/** For how long, in milliseconds: who cancels has no options of a consumer. */
export const cancelledRetentionMs = 3_600_000
/** How the text of a result begins. */
export const donePrefix = '{"state":"done"'

export const parseStatus = (text: string | null): StoredStatus & MessageStatus => ({
  ...unknownStatus,
  job: '',
  ...(text === null || text === '' ? {} : (JSON.parse(text) as StoredStatus)),
})
