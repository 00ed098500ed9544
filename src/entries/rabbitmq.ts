/** `headrace/rabbitmq`: uses RabbitMQ as a message queue. */
export type { RabbitmqQueueOptions } from '../queue/rabbitmq/options.ts'
export { type RabbitmqQueueEngine, type RabbitmqStatus, rabbitmqQueue, rabbitmqQueueCapabilities } from '../queue/rabbitmq/engine.ts'
export type { QueueCapabilities } from '../queue/contract.ts'
