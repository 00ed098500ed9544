/** `headrace/kafka`: lets an app read commands from Kafka and publish events to Kafka. */
export type { LogCapabilities, LogEngine } from '../components/log/contract.ts'
export { kafkaLog, kafkaLogCapabilities } from '../components/log/kafka/engine.ts'
export type { KafkaMessageInfo } from '../components/log/kafka/hooks.ts'
export type { KafkaLogOptions } from '../components/log/kafka/options.ts'
