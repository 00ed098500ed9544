/** Opens the queue engine or the command log that a URL names. */
import type { LogEngine } from '../command-log/contract.ts'
import type { QueueEngine } from '../queue/contract.ts'
import { parseEngineUrl } from './engine-url.ts'
import { loadDriver } from './load-driver.ts'

export const queueEngines = ['postgres', 'rabbitmq', 'sqlite'] as const

export interface QueueUrlOptions {
  /** PostgreSQL: the schema of its tables. Default: 'public'. */
  readonly schema?: string
  /** PostgreSQL: creates the tables if they are missing. Default: true. */
  readonly make?: boolean
  /** Longest time for one call, in milliseconds. Default: that of the engine. */
  readonly timeoutMs?: number
  /** RabbitMQ: messages of a partition in memory. Default: that of the engine. */
  readonly prefetch?: number
}

/**
 * The engine that a url names. Its client is loaded when it is asked for. Throws
 * `EngineUrlError` for an engine that has no queues, 'engine-refused' when the package of a
 * client is missing, and 'option-invalid' for a url that is none; never with a
 * password.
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

/** The log that a url names; null when it names none. Throws as `queueEngineFromUrl` does. */
export async function logFromUrl(url: string): Promise<LogEngine | null> {
  if (/^\s*kafka:/i.test(url)) return (await import('../command-log/kafka/engine.ts')).kafkaLog({ url })
  if (/^\s*rocketmq:/i.test(url))
    return (await loadDriver('rocketmq-client-nodejs', () => import('../command-log/rocketmq/engine.ts'))).rocketmqLog({ url })
  return null
}
