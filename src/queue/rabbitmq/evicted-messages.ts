/**
 * Messages that a policy (`delivery-limit`) evicts from the dead letters or the intake.
 * Every look into a queue counts as a delivery, and neither has a place further on.
 *
 * So each evicts to a queue beside it, which evicts back to it. The broker lets a message
 * go round only when a client has rejected it on the way. That is all we do: it takes no
 * publishing, and the broker keeps the message until its queue has room. With a `max-length`
 * as well, both queues may fill up with messages for the other: then only a higher limit helps.
 */
import type { Channel, ConsumeMessage, Message } from 'amqplib'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown.ts'
import { brokerCall, queueStateOf, withChannel } from './channel-calls.ts'
import type { RabbitConnection } from './connection.ts'
import { warnOfFull } from './errors.ts'
import type { ResolvedOptions } from './options.ts'
import { evictedQueueName, hasEvictedQueue } from './topology.ts'

/** The broker keeps the order of so many that are rejected at once. */
const rejectedMax = 32
/** How long nothing may arrive before the rest is not waited for, in milliseconds, and how often that is looked at. */
const quietMs = 1_000
const pollMs = 10

export interface Eviction {
  readonly queue: string
  /** As the broker says it: 'delivery_limit', 'expired', 'maxlen' or 'rejected'. */
  readonly reason: string
  /** Milliseconds since 1970, of a whole second. */
  readonly at: number
  /** How often it has left that queue for that reason. */
  readonly count: number
  /** It has expired, and its sender had given it an `expiration`. */
  readonly isExpiredBySender: boolean
}

/** The newest first. Any client may have written the header. */
export function evictionsOf({ properties }: Message): Eviction[] {
  const deaths: unknown = properties.headers?.['x-death']
  if (!Array.isArray(deaths)) return []
  return deaths.flatMap((death: unknown) => {
    const [queue, reason, seconds] = [fieldOf(death, 'queue'), fieldOf(death, 'reason'), fieldOf(fieldOf(death, 'time'), 'value')]
    return typeof queue === 'string' && typeof reason === 'string' && typeof seconds === 'number'
      ? {
          queue,
          reason,
          at: seconds * 1_000,
          count: Number(fieldOf(death, 'count')) || 1,
          isExpiredBySender: reason === 'expired' && fieldOf(death, 'original-expiration') !== undefined,
        }
      : []
  })
}

/** Sends back what is evicted from a queue, until the channel ends. Returns how to ask for their number. */
export async function rejectEvicted(channel: Channel, options: ResolvedOptions, queue: string): Promise<() => number> {
  let rejected = 0
  const reject = (raw: ConsumeMessage | null): void => {
    if (raw === null) return
    try {
      if (evictionsOf(raw)[0]?.isExpiredBySender === true) return channel.ack(raw)
      channel.reject(raw, false)
      rejected += 1
    } catch {
      // Without its channel the broker gives it to the next one.
    }
  }
  const calls = [channel.prefetch(rejectedMax), channel.consume(evictedQueueName(queue), reject)]
  await brokerCall(options, `consuming '${evictedQueueName(queue)}'`, Promise.all(calls))
  return () => rejected
}

/** How many messages of a queue wait to be brought back. */
export async function countEvicted(connection: RabbitConnection, options: ResolvedOptions, queue: string): Promise<number> {
  try {
    return (await withChannel(connection, options, (channel) => queueStateOf(channel, options, evictedQueueName(queue)))).ready
  } catch (error) {
    if (isMissing(error)) return 0
    throw error
  }
}

/** A topic of an earlier release has no such queues. */
const isMissing = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'topic-unknown'

/** Resolves when a queue has what was evicted from it, or no more comes. `expected` messages are known to belong there: those on their way show nowhere. */
export async function restoreEvicted(connection: RabbitConnection, options: ResolvedOptions, queue: string, expected = 0): Promise<void> {
  if (!hasEvictedQueue(queue)) return
  try {
    await withChannel(connection, options, async (channel) => {
      const readyIn = async (name: string): Promise<number> => (await queueStateOf(channel, options, name)).ready
      const evicted = await readyIn(evictedQueueName(queue))
      if (evicted === 0 && expected === 0) return
      let present = await readyIn(queue)
      const all = Math.max(expected, present + evicted)
      const rejected = await rejectEvicted(channel, options, queue)
      for (let grownAt = performance.now(); present < all && performance.now() - grownAt < quietMs; ) {
        await pause(pollMs)
        const ready = await readyIn(queue)
        if (ready > present) [present, grownAt] = [ready, performance.now()]
      }
      if (present < all && rejected() > 0 && (await queueStateOf(channel, options, queue)).consumers === 0)
        warnOfFull(options, `${all - present} messages that a delivery-limit has removed from '${queue}'`)
    })
  } catch (error) {
    if (!isMissing(error)) throw error
  }
}
