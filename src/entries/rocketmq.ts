/** `headrace/rocketmq`: lets an app read commands from RocketMQ 5 and publish events to RocketMQ 5. */
export type { LogCapabilities, LogEngine } from '../components/log/contract.ts'
export { type RocketmqLogOptions, rocketmqLog, rocketmqLogCapabilities } from '../components/log/rocketmq/engine.ts'
