/** `headrace/rocketmq`: RocketMQ 5 as a log beside the write path. */
export type { LogCapabilities, LogEngine } from '../command-log/contract.ts'
export { type RocketmqLogOptions, rocketmqLog, rocketmqLogCapabilities } from '../command-log/rocketmq/engine.ts'
