/**
 * Restores the messages that a RabbitMQ `delivery-limit` policy evicts from a dead letter queue or from a topic's
 * intake. Every inspection of a queue counts as a delivery. Other queues pass their evicted messages on, but these two
 * queues have nowhere to pass them.
 *
 * Each of the two queues therefore evicts to a companion queue (`…:evicted`), which evicts back to the original queue.
 * The broker allows such a cycle only if a client has rejected the message along the way, so this file rejects the
 * messages in the companion queue. Rejecting requires no publishing, and the broker stores the message until the
 * original queue has capacity.
 *
 * If a policy also sets `max-length`, both queues can fill up with messages that are destined for each other. The only
 * remedy is then a higher limit.
 */
import type { Channel, ConsumeMessage, Message } from 'amqplib'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import { brokerCall, queueStateOf, withChannel } from './channel-calls.ts'
import type { RabbitmqConnection } from './connection.ts'
import { warnOfFull } from './errors.ts'
import type { ResolvedOptions } from './options.ts'
import { evictedQueueName, hasEvictedQueue } from './topology.ts'

/** The largest number of messages that can be rejected at once without the broker changing their order. */
const rejectedMax = 32
/** The wait for restored messages ends if no message has arrived for this long. */
const quietMs = 1_000
const pollMs = 10

export interface Eviction {
  readonly queue: string
  /** The reason that the broker recorded for the eviction: 'delivery_limit', 'expired', 'maxlen' or 'rejected'. */
  readonly reason: string
  /** In milliseconds since 1970, with a resolution of one second. */
  readonly at: number
  /** How many times the message has been evicted from this queue for this reason. */
  readonly count: number
  /** True if the message expired and its sender had set the `expiration` property. */
  readonly isExpiredBySender: boolean
}

/** Reads the `x-death` header, newest eviction first. Invalid entries are skipped, because any client can write it. */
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

/**
 * Rejects the messages in the companion queue until the channel closes. A message that expired because its sender had
 * set `expiration` is dropped instead. Returns a function that reports how many messages have been rejected.
 */
export async function rejectEvicted(channel: Channel, options: ResolvedOptions, queue: string): Promise<() => number> {
  let rejected = 0
  const reject = (raw: ConsumeMessage | null): void => {
    if (raw === null) return
    try {
      if (evictionsOf(raw)[0]?.isExpiredBySender === true) return channel.ack(raw)
      channel.reject(raw, false)
      rejected += 1
    } catch {
      // The channel is closed, so the broker will deliver the message to the next consumer.
    }
  }
  const calls = [channel.prefetch(rejectedMax), channel.consume(evictedQueueName(queue), reject)]
  await brokerCall(options, `consuming '${evictedQueueName(queue)}'`, Promise.all(calls))
  return () => rejected
}

/** Counts the messages in the companion queue. */
export async function countEvicted(connection: RabbitmqConnection, options: ResolvedOptions, queue: string): Promise<number> {
  try {
    return (await withChannel(connection, options, (channel) => queueStateOf(channel, options, evictedQueueName(queue)))).ready
  } catch (error) {
    if (isMissing(error)) return 0
    throw error
  }
}

/** A topic with unguarded queues has no companion queues. */
const isMissing = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'topic-unknown'

/**
 * Resolves when all evicted messages are back, or when no more arrive. `expected` is the number of messages that the
 * queue is known to have. It is needed because a message in transit between two queues is counted in neither.
 */
export async function restoreEvicted(connection: RabbitmqConnection, options: ResolvedOptions, queue: string, expected = 0): Promise<void> {
  if (!hasEvictedQueue(queue)) return
  try {
    await withChannel(connection, options, async (channel) => {
      const readyIn = async (name: string): Promise<number> => (await queueStateOf(channel, options, name)).ready
      const evicted = await readyIn(evictedQueueName(queue))
      if (evicted === 0 && expected === 0) return
      let present = await readyIn(queue)
      const all = Math.max(expected, present + evicted)
      const rejected = await rejectEvicted(channel, options, queue)
      for (let grownAt = performance.now(); present < all && performance.now() - grownAt < quietMs;) {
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
