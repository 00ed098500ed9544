/** Defines the row types of a SQLite queue file, and converts rows to messages. */
import type { MessageHeaders, QueueMessage } from '../contract.ts'

export interface TopicRow {
  readonly n: number
  readonly name: string
  readonly partitions: number
  readonly messages_max: number
  readonly reuses_ids: number
  /** This column exists only in a file that was upgraded from the first release's format. */
  readonly is_first_format?: number
}

export interface PlaceRow {
  readonly next: number
  readonly gone: number
  readonly delayed: number
  readonly taken: number
  readonly epoch: number
  readonly held: number
  readonly from_us: number
  readonly ttl_us: number
}

export interface MessageRow {
  readonly partition: number
  readonly position: number
  readonly id: string
  readonly key: string
  readonly headers: string
  readonly body: string
  readonly published_at: number
  readonly available_at: number | null
  readonly attempts: number
  readonly crashes?: number
  readonly interrupted?: number
  readonly redriven: number
}

export interface DeadRow extends MessageRow {
  readonly n: number
  readonly origin: number
  readonly code: string
  readonly reason: string
  readonly died_at: number
}

export function messageOf(row: MessageRow): QueueMessage {
  return {
    partition: row.partition,
    position: row.position,
    key: row.key,
    id: row.id,
    headers: JSON.parse(row.headers) as MessageHeaders,
    body: row.body,
    publishedAt: row.published_at,
    availableAt: row.available_at,
    attempts: row.attempts,
    crashes: row.crashes ?? 0,
    interrupted: row.interrupted === 1,
    redriven: row.redriven,
    malformed: null,
  }
}
