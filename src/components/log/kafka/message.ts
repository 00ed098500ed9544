/** Converts a Kafka record to a `LogMessage`. */
import type { KafkaRecord } from '@platformatic/kafka'
import { digestOf } from '../../../std/hash.ts'
import { commandHeaders, type LogMessage } from '../contract.ts'
import type { RecordSpan } from './records.ts'
import { nameOf, noTopicId, type Partition } from './topics.ts'

/** Maps the header names that CloudEvents uses on Kafka to Headrace's header names. */
const aliases: ReadonlyMap<string, string> = new Map([
  ['ce_type', 'type'],
  ['ce_id', 'id'],
])

/** If `command` is not null, every message is treated as that command, regardless of its headers. */
export function messageConverter(partition: Partition, command: string | null): (span: RecordSpan) => LogMessage {
  const { topic, topicId, index } = partition
  const hasId = topicId !== noTopicId
  const prefix = `${hasId ? Buffer.from(topicId.replaceAll('-', ''), 'hex').toString('base64url') : digestOf(topic)}.${index}`
  const name = nameOf(partition)
  return ({ next, batchTime, record: { key, value, timestampDelta, headers: rawHeaders } }) => {
    const offset = next.offset - 1
    const headers = headersOf(rawHeaders)
    if (command !== null) headers['type'] = command
    // The id includes the leader epoch, because Kafka reuses offsets after a partition was truncated. Without a
    // topic id, it includes the time of the record instead, which also differs after the topic was recreated.
    return {
      topic,
      id: `${prefix}.${offset}.${hasId ? next.epoch : batchTime + timestampDelta}`,
      place: `offset ${offset} of ${name}`,
      key: key?.toString() ?? '',
      headers,
      body: value,
    }
  }
}

export const allHeadersOf = ({ headers }: KafkaRecord): Record<string, string> =>
  Object.fromEntries(headers.map(([name, value]) => [name?.toString() ?? '', value?.toString() ?? '']))

/** If a header name occurs several times, the last value wins, as in Kafka's own clients. */
function headersOf(rawHeaders: KafkaRecord['headers']): Record<string, string> {
  const headers: Record<string, string> = {}
  for (const [key, value] of rawHeaders) {
    if (value === null) continue
    const name = key?.toString().toLowerCase() ?? ''
    const alias = aliases.get(name)
    if (alias !== undefined) headers[alias] ??= value.toString()
    else if (commandHeaders.includes(name)) headers[name] = value.toString()
  }
  return headers
}
