/**
 * The queue that the orders of the flash sale go through: none, a server that is
 * started for the sale alone, or one given by url.
 *
 *   --queue rabbitmq
 */
import { programMissing } from '../../dev-servers/binaries.ts'
import { startPostgres } from '../../dev-servers/postgres.ts'
import { startRabbitmq } from '../../dev-servers/rabbitmq.ts'
import { join } from 'node:path'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { mortal } from './database-setup.ts'
import type { QueuePlace } from './queue-contract.ts'

const isKind = (name: string): name is 'postgres' | 'rabbitmq' => name === 'postgres' || name === 'rabbitmq'

/** Whether a server is started for the sale alone, which may be killed. */
export const startsQueueServer = (given: string | undefined): boolean => given === 'kafka' || (given !== undefined && isKind(given))

/** Opens what `given` names: 'sqlite', 'postgres', 'rabbitmq', 'kafka', or a url. Throws 'usage' and 'server-missing'. */
export async function openQueuePlace(given: string | undefined, dataDir: string): Promise<QueuePlace> {
  const close = async (): Promise<void> => undefined
  if (given === undefined) return { url: null, about: 'the data folder', server: null, close }
  if (given === 'sqlite') {
    const file = join(dataDir, 'queue.sqlite')
    return { url: `sqlite:${file}`, about: file, server: null, close }
  }
  if (given === 'kafka') return (await import('./kafka-orders.ts')).openKafkaPlace()
  if (/^(postgres|postgresql|amqp|amqps):\/\//.test(given)) return { url: given, about: new URL(given).host, server: null, close }
  if (!isKind(given))
    throw new CliError(
      exitCodes.usage,
      'usage',
      // It may be a url with a password.
      '--queue has an unknown value.',
      'Specify sqlite, postgres, rabbitmq, kafka or a URL: amqp://… or postgres://…',
    )
  const missing = programMissing(given)
  if (missing !== null)
    throw new CliError(exitCodes.unavailable, 'server-missing', missing, 'Or give the url of a server: --queue amqp://…')
  const server = await (given === 'postgres' ? startPostgres() : startRabbitmq())
  return { url: server.url, about: `${given} (port ${server.port})`, server: mortal(server), close: () => server.stop() }
}
