/**
 * Defines how every home stores a dead event (an event that can never be published). The event stays in its row, and
 * its JSON text starts with the `refusal` property. This needs no extra column. A release that does not support dead
 * events treats the row as a waiting event.
 */
import type { DeadItem, Refusal } from '../components/queue/outbox/feed-contract.ts'
import type { QueuedEvent, StoredEvent } from './contract.ts'

const deadPrefix = '{"refusal":'

/** Returns an SQL condition that is true if the column contains the JSON text of a dead event. */
export const isDeadEventSql = (column: string): string => `substr(${column}, 1, ${deadPrefix.length}) = '${deadPrefix}'`

/** Returns the prefix, up to the first comma, of the JSON text of every waiting event for this topic. */
export const topicPrefixOf = (topic: string): string => `{"topic":${JSON.stringify(topic)}`

/**
 * Returns the event with its properties in the order in which they are stored. The properties before `headers` are the
 * ones that operators see.
 */
export const toStoredEvent = ({ refusal, topic, key, id, headers, body, at }: Omit<QueuedEvent, 'n'>): Omit<QueuedEvent, 'n'> => ({
  refusal,
  topic,
  key,
  id,
  headers,
  body,
  at,
})

export type DeadEvent = Pick<StoredEvent, 'topic' | 'key' | 'id'> & { readonly refusal: Refusal }

export const deadItemOf = (position: number, { topic, key, id, refusal }: DeadEvent): DeadItem => ({ position, topic, key, id, ...refusal })
