/** `headrace/rocketmq`: lets an app read commands from RocketMQ 5 and publish events to RocketMQ 5. */
export type { LogCapabilities, LogEngine } from '../command-log/contract.ts'
export { type RocketmqLogOptions, rocketmqLog, rocketmqLogCapabilities } from '../command-log/rocketmq/engine.ts'
