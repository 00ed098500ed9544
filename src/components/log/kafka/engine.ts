/** The Kafka log engine, which reads commands from Kafka and publishes events to Kafka. */
import { Cluster, defaultClientName } from '../../../connections/kafka/cluster.ts'
import { commandTopic, type LogCapabilities, type LogEngine } from '../contract.ts'
import type { Encode } from './hooks.ts'
import type { KafkaLogOptions } from './options.ts'
import { settingsOf } from './settings.ts'
import { KafkaReader } from './reader.ts'
import { KafkaWriter } from './writer.ts'

export const kafkaLogCapabilities: LogCapabilities = Object.freeze({ positions: true, receipts: true })

/**
 * Creates a log engine that reads commands from Kafka and publishes events to Kafka.
 *
 * ```ts
 * const app = defineApp({
 *   name: 'shop',
 *   commands: [buy, charge, expire],
 *   queue: kafkaLog({ url: process.env.KAFKA_URL }),
 *   events: { topics: { 'order.placed': {} } },
 * })
 * ```
 *
 * Pass it as the `queue` option of an app, or of the app's events. The engine connects when the app starts.
 *
 * Throws 'option-invalid' or 'option-unknown' for bad options.
 */
export function kafkaLog(options: KafkaLogOptions): LogEngine {
  const settings = settingsOf(options)
  const { start, passGap, decode, encode, compression } = settings
  const cluster = new Cluster(settings)
  const batchLimits = new Map<string, number>()
  const topics = (app: string): ReadonlyMap<string, string | null> => settings.topics ?? new Map([[commandTopic(app), null]])
  const groupOf = (app: string, partition: number | undefined): string | null => {
    const { group = defaultClientName(app) } = settings
    return group === 'none' ? null : partition === undefined ? group : `${group}.${partition}`
  }
  // A message that is redriven to a command topic must have the format that the reader expects.
  const encodeCommand: Encode | undefined = decode && (encode ?? (() => undefined))
  return {
    kind: 'log',
    engine: 'kafka',
    capabilities: kafkaLogCapabilities,
    commandTopics: (app) => [...topics(app).keys()],
    reader: ({ app, partition, positions }) =>
      cluster.session(app, (session) =>
        KafkaReader.open(session, { positions, topics: topics(app), group: groupOf(app, partition), start, passGap, decode }),
      ),
    writer: (target) =>
      cluster.session(target.app, (session) =>
        KafkaWriter.open(session, { ...target, encode: target.isCommandTopic === true ? encodeCommand : encode, compression, batchLimits }),
      ),
    close: async () => cluster.close(),
  }
}
