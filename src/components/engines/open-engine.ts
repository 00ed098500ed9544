/** Opens the queue engine or the command log that a URL specifies. */
import type { LogEngine } from '../log/contract.ts'
import type { QueueEngine } from '../queue/contract.ts'
import { parseEngineUrl } from './engine-url.ts'
import { loadDriver } from './load-driver.ts'

export const queueEngines = ['postgres', 'rabbitmq', 'sqlite'] as const

export interface QueueUrlOptions {
  /** For PostgreSQL, the schema that contains the queue's tables. Default: 'public'. */
  readonly schema?: string
  /** For PostgreSQL, true if missing tables should be created. Default: true. */
  readonly make?: boolean
  /** The timeout of one call to the engine, in milliseconds. If omitted, the engine's default applies. */
  readonly timeoutMs?: number
  /** For RabbitMQ, the number of messages per partition to hold in memory. If omitted, the engine's default applies. */
  readonly prefetch?: number
}

/**
 * Throws `EngineUrlError` if the engine does not support queues, 'engine-refused' if the client library is not
 * installed, and 'option-invalid' if the URL is malformed. No error contains a password.
 */
export async function queueEngineFromUrl(rawUrl: string | undefined, options: QueueUrlOptions = {}): Promise<QueueEngine> {
  const { schema, make = true, timeoutMs, prefetch } = options
  const { engine, url, file } = parseEngineUrl(rawUrl, 'queues', queueEngines)
  const bounds = timeoutMs === undefined ? {} : { timeoutMs }
  if (engine === 'postgres') {
    const { postgresQueue } = await loadDriver('pg', () => import('../queue/postgres/engine.ts'))
    return postgresQueue({ url, setUp: make, ...bounds, ...(schema === undefined ? {} : { schema }) })
  }
  if (engine === 'rabbitmq') {
    const { rabbitmqQueue } = await loadDriver('amqplib', () => import('../queue/rabbitmq/engine.ts'))
    return rabbitmqQueue({ url, ...(prefetch === undefined ? {} : { prefetch }), ...bounds })
  }
  const { sqliteQueue } = await import('../queue/sqlite/engine.ts')
  return sqliteQueue({ file, ...bounds })
}

/**
 * Returns the log engine for a Kafka or RocketMQ URL, or null for any other URL. Throws 'engine-refused' if the client
 * library cannot be loaded, and 'option-invalid' if the URL is malformed. No error contains a password.
 */
export async function logFromUrl(url: string): Promise<LogEngine | null> {
  if (/^\s*kafka:/i.test(url)) return (await import('../log/kafka/engine.ts')).kafkaLog({ url })
  if (/^\s*rocketmq:/i.test(url))
    return (await loadDriver('rocketmq-client-nodejs', () => import('../log/rocketmq/engine.ts'))).rocketmqLog({ url })
  return null
}
