/**
 * Sets up the optional queue that the orders of the flash sale go through. The queue is a SQLite file, a server that
 * the demo starts, or a server that is specified by URL.
 *
 *   --queue rabbitmq
 */
import { programMissing } from '../../dev-servers/binaries.ts'
import { startPostgres } from '../../dev-servers/postgres.ts'
import { startRabbitmq } from '../../dev-servers/rabbitmq.ts'
import { join } from 'node:path'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { asKillable } from './database-setup.ts'
import type { QueueSetup } from './queue-contract.ts'

const isServerKind = (name: string): name is 'postgres' | 'rabbitmq' => name === 'postgres' || name === 'rabbitmq'

/** The demo may kill only the servers that it started. */
export const startsQueueServer = (spec: string | undefined): boolean => spec === 'kafka' || (spec !== undefined && isServerKind(spec))

/** Sets up the queue in `spec`, which is 'sqlite', 'postgres', 'rabbitmq', 'kafka' or a URL. Throws 'usage' or 'server-missing'. */
export async function setUpQueue(spec: string | undefined, dataDir: string): Promise<QueueSetup> {
  const close = async (): Promise<void> => undefined
  if (spec === undefined) return { url: null, description: 'the data folder', server: null, close }
  if (spec === 'sqlite') {
    const file = join(dataDir, 'queue.sqlite')
    return { url: `sqlite:${file}`, description: file, server: null, close }
  }
  if (spec === 'kafka') return (await import('./kafka-orders.ts')).setUpKafka()
  if (/^(postgres|postgresql|amqp|amqps):\/\//.test(spec)) return { url: spec, description: new URL(spec).host, server: null, close }
  if (!isServerKind(spec))
    throw usageError(
      // The message omits the value, because it may be a URL with a password.
      '--queue has an unknown value.',
      'Specify sqlite, postgres, rabbitmq, kafka or a URL: amqp://… or postgres://…',
    )
  const missing = programMissing(spec)
  if (missing !== null)
    throw new CliError(exitCodes.unavailable, 'server-missing', missing, 'Or give the url of a server: --queue amqp://…')
  const server = await (spec === 'postgres' ? startPostgres() : startRabbitmq())
  return { url: server.url, description: `${spec} (port ${server.port})`, server: asKillable(server), close: () => server.stop() }
}
