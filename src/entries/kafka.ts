/** `headrace/kafka`: lets an app read commands from Kafka and publish events to Kafka. */
export type { LogCapabilities, LogEngine } from '../command-log/contract.ts'
export { kafkaLog, kafkaLogCapabilities } from '../command-log/kafka/engine.ts'
export type { KafkaMessageInfo } from '../command-log/kafka/hooks.ts'
export type { KafkaLogOptions } from '../command-log/kafka/options.ts'
