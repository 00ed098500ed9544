/** A record of Kafka as a message of the contract. */
import type { KafkaRecord } from '@platformatic/kafka'
import { commandHeaders, type LogMessage } from '../contract.ts'
import type { Offset } from './fetch.ts'
import { nameOf, type Partition } from './topics.ts'

/** The names that CloudEvents has on Kafka. */
const aliases: ReadonlyMap<string, string> = new Map([
  ['ce_type', 'type'],
  ['ce_id', 'id'],
])

/** `command` is what all messages of the topic are, whatever their headers say. */
export function messageConverter(partition: Partition, command: string | null): (at: Offset, record: KafkaRecord) => LogMessage {
  const { topic, topicId, index } = partition
  const prefix = `${Buffer.from(topicId.replaceAll('-', ''), 'hex').toString('base64url')}.${index}`
  const name = nameOf(partition)
  return ({ offset, epoch }, { key, value, headers: rawHeaders }) => {
    const headers = headersOf(rawHeaders)
    if (command !== null) headers['type'] = command
    // With the epoch: after a partition was cut at its end, its offsets are given again.
    return {
      topic,
      id: `${prefix}.${offset}.${epoch}`,
      place: `offset ${offset} of ${name}`,
      key: key?.toString() ?? '',
      headers,
      body: value,
    }
  }
}

/** Of several with one name the last counts, as in the clients of Kafka. */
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
