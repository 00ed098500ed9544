/**
 * Looks at queues that come often, as those of idle consumers. A channel costs the broker more
 * than a look, so each connection keeps one for the next look.
 *
 * What must hold: a channel serves one look at a time, so a queue that is slow or missing fails no other look.
 */
import type { Channel } from 'amqplib'
import { closeChannel, openChannel, type QueueState, stateOf } from '../channel-calls.ts'
import type { RabbitConnection } from '../connection.ts'
import type { KnownOptions } from '../options.ts'

const spares = new WeakMap<RabbitConnection, Channel>()
const closed = new WeakSet<Channel>()

export async function lookAt(connection: RabbitConnection, options: KnownOptions, queue: string): Promise<QueueState> {
  const spare = spares.get(connection)
  spares.delete(connection)
  const channel = spare === undefined || closed.has(spare) ? await open(connection, options) : spare
  try {
    const state = await stateOf(channel, options, queue)
    if (!spares.has(connection)) spares.set(connection, channel)
    return state
  } finally {
    if (spares.get(connection) !== channel) await closeChannel(options, channel)
  }
}

async function open(connection: RabbitConnection, options: KnownOptions): Promise<Channel> {
  const channel = await openChannel(connection, options)
  return channel.once('close', () => closed.add(channel))
}
