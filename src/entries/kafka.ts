/** `headrace/kafka`: Kafka as a log beside the write path. It needs Node.js 22.22 or newer. */
export type { LogCapabilities, LogEngine } from '../command-log/contract.ts'
export { type KafkaLogOptions, kafkaLog, kafkaLogCapabilities } from '../command-log/kafka/engine.ts'
