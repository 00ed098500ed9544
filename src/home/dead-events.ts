/**
 * Defines how every home stores a dead event. The event stays in its row, and its JSON text starts with the `refusal`
 * property. This needs no extra column.
 */
import type { DeadItem, Refusal } from '../components/queue/outbox/feed-contract.ts'
import type { QueuedEvent, StoredEvent } from './contract.ts'

const deadPrefix = '{"refusal":'

export const isDeadEventSql = (column: string): string => `substr(${column}, 1, ${deadPrefix.length}) = '${deadPrefix}'`

/** Returns the prefix, up to the first comma, of the JSON text of every waiting event for this topic. */
export const topicPrefixOf = (topic: string): string => `{"topic":${JSON.stringify(topic)}`

/** Puts the properties in their stored order. Those before `headers` are the ones that operators see. */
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
