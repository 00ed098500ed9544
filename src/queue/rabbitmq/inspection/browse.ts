/**
 * Looking into a queue: its messages are consumed and held unacknowledged, and then
 * go back to their places, in order. Meanwhile nobody else gets them. Only for queues
 * whose messages reach handlers as copies, so that a delivery costs no try (`peek.ts`).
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
import { pause } from '../../../std/async/backoff.ts'
import { deferred } from '../../../std/async/deferred.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { within } from '../../../std/async/timeout.ts'
import { acknowledge, answered, settled, stateOf, withChannel } from '../channel-calls.ts'
import { channelError } from '../errors.ts'
import { bringBack } from '../evicted-messages.ts'
import { type LookHost, withLookTurn } from './inspection-lock.ts'
import { lookAt } from './queue-probes.ts'
import type { KnownOptions } from '../options.ts'
import { hasEvicted, intakeName } from '../topology.ts'

/** Messages that one look sees at most. */
export const browseMax = 10_000
/** Messages that one consumer can hold: AMQP's count has 16 bits. For queues that are only looked at. */
export const heldMax = 65_535
/** How long messages may take to be back in their queue, in milliseconds, and how often that is looked at. */
const backMs = 2_000
const backLookMs = 5

/** Acknowledges messages of the look: they are gone when it resolves. */
export type Forget = (messages: readonly ConsumeMessage[]) => Promise<void>

type Look<T> = (messages: readonly ConsumeMessage[], forget: Forget) => Promise<T>

export interface Holding {
  /** How many messages the consumers of the queue hold. */
  readonly held: number
  /** The look begins with fewer messages than were counted when none has come for this long, in milliseconds: the rest has expired. */
  readonly quietMs: number
  /** The channel of `withLookTurn`, when the caller has the turn already. */
  readonly turn?: Channel
}

export const wholeQueue: Holding = { held: heldMax, quietMs: 1_000 }

/** Runs `look` on the first `browseMax` messages. Resolves when those that it did not forget are back. */
export async function browse<T>(host: LookHost, queue: string, look: Look<T>, holding = wholeQueue): Promise<T> {
  const { name, consuming, options } = host
  const atNothing = (): Promise<T> => look([], async () => {})
  if (!hasEvicted(queue)) {
    const { ready, consumers } = await lookAt(consuming, options, queue)
    if (ready + consumers === 0) return atNothing()
  }
  const run = async (channel: Channel): Promise<T> => {
    const isIntake = queue === intakeName(name)
    // A look that was killed, or one of an earlier release, holds messages without the turn.
    if (!isIntake) await unconsumed(channel, options, queue)
    await bringBack(consuming, options, queue)
    const { ready, consumers } = await stateOf(channel, options, queue)
    if (consumers > 0 && !isIntake) throw consumed(queue, ready, consumers)
    // The consumer of an intake moves its messages on at once.
    if (consumers > 0 || ready === 0) return atNothing()
    const { answer, left } = await hold(host, queue, ready, look, holding)
    try {
      await unconsumed(channel, options, queue)
      if ((await stateOf(channel, options, queue)).ready < left) await bringBack(consuming, options, queue, left)
    } catch {
      // What was done is done, also when the broker is away now.
    }
    return answer
  }
  return holding.turn === undefined ? withLookTurn(host, run) : run(holding.turn)
}

const consumed = (queue: string, depth: number, consumers: number): HeadraceError =>
  new HeadraceError(
    'engine-unavailable',
    `Another consumer is reading '${queue}', which has ${depth} waiting in addition to the messages that the consumer holds. Browsing would miss the held messages and change the order. Try again, or stop that consumer.`,
    { details: { queue, depth, consumers } },
  )

function hold<T>(
  { consuming, options }: LookHost,
  queue: string,
  ready: number,
  look: Look<T>,
  holding: Holding,
): Promise<{ readonly answer: T; readonly left: number }> {
  return withChannel(consuming, options, async (channel) => {
    const messages = await holdFirst(channel, options, queue, Math.min(ready, browseMax, holding.held), holding)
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
}

/** The broker notices the end of a channel a moment later. It takes away the consumer and gives back what that held in one step. */
export async function areBack(channel: Channel, options: KnownOptions, queue: string, count: number, waitMs: number): Promise<boolean> {
  for (const deadline = performance.now() + waitMs; performance.now() < deadline; await pause(backLookMs)) {
    const { ready, consumers } = await stateOf(channel, options, queue)
    if (ready >= count || consumers === 0) return ready >= count
  }
  return false
}

/** Waits for the end of the last consumer, for up to `backMs`. */
const unconsumed = (channel: Channel, options: KnownOptions, queue: string): Promise<unknown> =>
  areBack(channel, options, queue, Number.POSITIVE_INFINITY, backMs)

/** The first `count` messages, by a consumer that may hold `held`. */
async function holdFirst(
  channel: Channel,
  options: KnownOptions,
  queue: string,
  count: number,
  { held, quietMs }: Holding,
): Promise<ConsumeMessage[]> {
  const messages: ConsumeMessage[] = []
  await answered(options, `inspecting queue '${queue}'`, channel.prefetch(held))
  let more = deferred<void>()
  channel.on('close', () => more.resolve())
  const deliver = (raw: ConsumeMessage | null): void => {
    if (raw !== null && messages.length < count) messages.push(raw)
    more.resolve()
  }
  await answered(options, `inspecting queue '${queue}'`, channel.consume(queue, deliver))
  for (let seen = -1; seen < messages.length && messages.length < count; ) {
    seen = messages.length
    more = deferred()
    await within(more.promise, quietMs)
    // A broker that is silent or gone must not pass for a queue that has no more.
    if (messages.length === seen) await stateOf(channel, options, queue)
  }
  return messages
}
