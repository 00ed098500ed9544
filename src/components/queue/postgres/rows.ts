/** Converts messages to rows of the queue tables, and back. */
import type { ServerEncoding } from '../../../connections/postgres/server-encoding.ts'
import type { Appended, MessageHeaders, NewMessage, QueueMessage } from '../contract.ts'
import type { QueueRow } from './client.ts'

const states: readonly Appended[] = ['kept', 'duplicate', 'full']

/** Converts the numeric `state` that the database functions return for an appended message. */
export const appendedOf = (state: unknown): Appended => states[Number(state)] as Appended

/** Encodes a message with the one-letter field names that the database functions expect. */
export function messageToRow(message: NewMessage, encoding: ServerEncoding): Readonly<Record<string, unknown>> {
  const { partition, id, key, headers, body, publishedAt, availableAt } = message
  return {
    p: partition,
    i: id,
    k: encoding.encodeText(key),
    h: encoding.encodeJson(JSON.stringify(headers)),
    b: encoding.encodeJson(body),
    t: publishedAt,
    a: availableAt,
  }
}

export function messageFromRow(row: QueueRow, partition: number, encoding: ServerEncoding): QueueMessage {
  return {
    partition,
    position: Number(row['position']),
    key: encoding.decodeText(String(row['key'])),
    id: String(row['id']),
    headers: JSON.parse(String(row['headers'])) as MessageHeaders,
    body: encoding.decodeJson(String(row['body'])),
    publishedAt: Number(row['published_at']),
    availableAt: row['available_at'] === null ? null : Number(row['available_at']),
    attempts: Number(row['attempts']),
    crashes: Number(row['crashes'] ?? 0),
    interrupted: row['interrupted'] === true,
    redriven: Number(row['redriven']),
    malformed: null,
  }
}
