/** `headrace/rabbitmq`: uses RabbitMQ as a message queue. */
export type { RabbitmqQueueOptions } from '../components/queue/rabbitmq/options.ts'
export {
  type RabbitmqQueueEngine,
  type RabbitmqStatus,
  rabbitmqQueue,
  rabbitmqQueueCapabilities,
} from '../components/queue/rabbitmq/engine.ts'
export type { QueueCapabilities } from '../components/queue/contract.ts'
