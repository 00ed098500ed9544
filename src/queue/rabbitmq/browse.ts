/**
 * Looking into a queue without taking anything: its messages are consumed and
 * held unacknowledged, and then go back to their places, in order. Meanwhile
 * nobody else gets them.
 *
 * A quorum queue keeps what came back in a line of its own, ahead of the rest,
 * and what comes back again goes to the end of that line. To hold a part of it,
 * and give that back, turns the order. So a look holds as many messages as the
 * consumers of the queue do, however little it wants to see: with fewer it would
 * hold a part itself, with more the next consumer would.
 *
 * They go back with the end of the channel. A nack of more than 32 gives them
 * back in any order, and after a cancel the next consumer gets newer ones first.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { pause } from '../../std/backoff.ts'
import { deferred } from '../../std/deferred.ts'
import type { Mutex } from '../../std/mutex.ts'
import { within } from '../../std/within.ts'
import { acknowledge, answered, settled, stateOf, withChannel } from './calls.ts'
import type { RabbitConnection } from './connection.ts'
import { channelError } from './errors.ts'
import { bringBack } from './evicted.ts'
import type { KnownOptions } from './options.ts'

/** Messages that one look sees at most. */
export const browseMax = 10_000
/** Messages that one consumer can hold: AMQP's count has 16 bits. For queues that are only looked at. */
export const heldMax = 65_535
/** A look ends when nothing more has come for this long, in milliseconds: somebody else holds the rest. */
const quietMs = 1_000
/** How long messages may take to be back in their queue, in milliseconds, and how often that is looked at. */
const backMs = 2_000
const backLookMs = 5

/** Acknowledges messages of the look: they are gone when it resolves. */
export type Forget = (messages: readonly ConsumeMessage[]) => Promise<void>

/** Looks of one process take turns: one that came while another holds the messages would find none. */
export async function inTurn<T>(turn: Mutex, look: () => Promise<T>): Promise<T> {
  await turn.acquire()
  try {
    return await look()
  } finally {
    turn.release()
  }
}

/**
 * Runs `look` on the first `limit` messages. Resolves when those that it did not
 * forget are back. `held` is how many the consumers of the queue hold.
 */
export async function browse<T>(
  connection: RabbitConnection,
  options: KnownOptions,
  queue: string,
  limit: number,
  look: (messages: readonly ConsumeMessage[], forget: Forget) => Promise<T>,
  held = options.prefetch,
): Promise<T> {
  await bringBack(connection, options, queue)
  const { answer, left } = await withChannel(connection, options, async (channel) => {
    const { ready } = await stateOf(channel, options, queue)
    const count = Math.min(limit, ready, browseMax, held)
    if (count === 0) return { answer: await look([], async () => {}), left: 0 }
    const { messages } = await holdFirst(channel, options, queue, count, held)
    let left = ready
    const answer = await look(messages, async (gone) => {
      if (gone.length === 0) return
      const chosen = new Set(gone)
      const firstLeft = messages.find((raw) => !chosen.has(raw))?.fields.deliveryTag
      try {
        acknowledge(channel, gone, firstLeft ?? Number.POSITIVE_INFINITY)
      } catch (error) {
        throw channelError(options.target, `acknowledging in '${queue}'`, error)
      }
      left -= gone.length
      await settled(channel, options, queue)
    })
    return { answer, left }
  })
  // What was done is done, also when the broker is away now.
  if (left > 0)
    await withChannel(connection, options, async (channel) => {
      if (!(await areBack(channel, options, queue, left))) await bringBack(connection, options, queue, left)
    }).catch(() => {})
  return answer
}

/** The broker notices the end of a channel a moment later. It takes away the consumer and gives back what that held in one step. */
export async function areBack(channel: Channel, options: KnownOptions, queue: string, count: number, waitMs = backMs): Promise<boolean> {
  for (const deadline = performance.now() + waitMs; performance.now() < deadline; await pause(backLookMs)) {
    const { ready, consumers } = await stateOf(channel, options, queue)
    if (ready >= count || consumers === 0) return ready >= count
  }
  return false
}

/** The first `count` messages, by a consumer that may hold `held`. */
export async function holdFirst(
  channel: Channel,
  options: KnownOptions,
  queue: string,
  count: number,
  held: number,
): Promise<{ readonly messages: ConsumeMessage[]; readonly consumerTag: string }> {
  const messages: ConsumeMessage[] = []
  await answered(options, `looking at queue '${queue}'`, channel.prefetch(held))
  let more = deferred<void>()
  channel.on('close', () => more.resolve())
  const deliver = (raw: ConsumeMessage | null): void => {
    if (raw !== null && messages.length < count) messages.push(raw)
    more.resolve()
  }
  const { consumerTag } = await answered(options, `looking at queue '${queue}'`, channel.consume(queue, deliver))
  for (let seen = -1; seen < messages.length && messages.length < count; ) {
    seen = messages.length
    more = deferred()
    await within(more.promise, quietMs)
    // A broker that is silent or gone must not pass for a queue that has no more.
    if (messages.length === seen) await stateOf(channel, options, queue)
  }
  return { messages, consumerTag }
}
