/** `headrace/kafka`: Kafka as a log beside the write path. It needs Node.js 22.22 or newer. */
export type { LogCapabilities, LogEngine } from '../log/contract.ts'
export { type KafkaLogOptions, kafkaLog, kafkaLogCapabilities } from '../log/kafka/engine.ts'
