/**
 * Queries the state of a queue for callers that poll frequently, such as idle consumers. Opening a channel costs the
 * broker more than the query itself, so each connection keeps one spare channel for the next query.
 *
 * Invariant: a channel serves one query at a time, so a slow or missing queue cannot make another query fail.
 */
import type { Channel } from 'amqplib'
import { closeChannel, openChannel, type QueueState, queueStateOf } from '../channel-calls.ts'
import type { RabbitmqConnection } from '../connection.ts'
import type { ResolvedOptions } from '../options.ts'

const spareChannels = new WeakMap<RabbitmqConnection, Channel>()
const closedChannels = new WeakSet<Channel>()

export async function probeQueue(connection: RabbitmqConnection, options: ResolvedOptions, queue: string): Promise<QueueState> {
  const spare = spareChannels.get(connection)
  spareChannels.delete(connection)
  const channel = spare === undefined || closedChannels.has(spare) ? await open(connection, options) : spare
  try {
    const state = await queueStateOf(channel, options, queue)
    if (!spareChannels.has(connection)) spareChannels.set(connection, channel)
    return state
  } finally {
    if (spareChannels.get(connection) !== channel) await closeChannel(options, channel)
  }
}

async function open(connection: RabbitmqConnection, options: ResolvedOptions): Promise<Channel> {
  const channel = await openChannel(connection, options)
  return channel.once('close', () => closedChannels.add(channel))
}
