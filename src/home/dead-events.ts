/**
 * How every home keeps an event that is set aside: in its row, as JSON that begins with its
 * refusal. So it needs no column, and a release that knows no refusals takes it for one that waits.
 */
import type { DeadItem, Refusal } from '../queue/outbox/feed-contract.ts'
import type { QueuedEvent, StoredEvent } from './contract.ts'

const deadPrefix = '{"refusal":'

/** SQL for whether the text in a column is that of an event that is set aside. */
export const isDeadEventSql = (column: string): string => `substr(${column}, 1, ${deadPrefix.length}) = '${deadPrefix}'`

/** The text before the first comma of an event that waits for this topic. */
export const topicPrefixOf = (topic: string): string => `{"topic":${JSON.stringify(topic)}`

/** What an event is kept as. The fields before `headers` are those that operators see. */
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
