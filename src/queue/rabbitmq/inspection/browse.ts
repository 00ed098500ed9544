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
import { withTimeout } from '../../../std/async/timeout.ts'
import { acknowledge, brokerCall, flushAcknowledgements, queueStateOf, withChannel } from '../channel-calls.ts'
import { channelError } from '../errors.ts'
import { restoreEvicted } from '../evicted-messages.ts'
import { type InspectionHost, withInspectionLock } from './inspection-lock.ts'
import { probeQueue } from './queue-probes.ts'
import type { ResolvedOptions } from '../options.ts'
import { hasEvictedQueue, intakeName } from '../topology.ts'

/** Messages that one look sees at most. */
export const browseMax = 10_000
/** Messages that one consumer can hold: AMQP's count has 16 bits. For queues that are only looked at. */
export const prefetchMax = 65_535
/** How long messages may take to be back in their queue, in milliseconds, and how often that is looked at. */
const requeueWaitMs = 2_000
const requeuePollMs = 5

/** Acknowledges messages of the look: they are gone when it resolves. */
export type RemoveMessages = (messages: readonly ConsumeMessage[]) => Promise<void>

type Visitor<T> = (messages: readonly ConsumeMessage[], remove: RemoveMessages) => Promise<T>

export interface BrowseOptions {
  /** How many messages the consumers of the queue hold. */
  readonly prefetch: number
  /** The look begins with fewer messages than were counted when none has come for this long, in milliseconds: the rest has expired. */
  readonly quietMs: number
  /** The channel of `withInspectionLock`, when the caller has the turn already. */
  readonly lockChannel?: Channel
}

export const browseWholeQueue: BrowseOptions = { prefetch: prefetchMax, quietMs: 1_000 }

/** Runs `visit` on the first `browseMax` messages. Resolves when those that it did not forget are back. */
export async function browse<T>(host: InspectionHost, queue: string, visit: Visitor<T>, browseOptions = browseWholeQueue): Promise<T> {
  const { name, consuming, options } = host
  const visitEmpty = (): Promise<T> => visit([], async () => {})
  if (!hasEvictedQueue(queue)) {
    const { ready, consumers } = await probeQueue(consuming, options, queue)
    if (ready + consumers === 0) return visitEmpty()
  }
  const run = async (channel: Channel): Promise<T> => {
    const isIntake = queue === intakeName(name)
    // A look that was killed, or one of an earlier release, holds messages without the turn.
    if (!isIntake) await waitForNoConsumers(channel, options, queue)
    await restoreEvicted(consuming, options, queue)
    const { ready, consumers } = await queueStateOf(channel, options, queue)
    if (consumers > 0 && !isIntake) throw queueInUseError(queue, ready, consumers)
    // The consumer of an intake moves its messages on at once.
    if (consumers > 0 || ready === 0) return visitEmpty()
    const { result, remaining } = await holdAndVisit(host, queue, ready, visit, browseOptions)
    try {
      await waitForNoConsumers(channel, options, queue)
      if ((await queueStateOf(channel, options, queue)).ready < remaining) await restoreEvicted(consuming, options, queue, remaining)
    } catch {
      // What was done is done, also when the broker is away now.
    }
    return result
  }
  return browseOptions.lockChannel === undefined ? withInspectionLock(host, run) : run(browseOptions.lockChannel)
}

const queueInUseError = (queue: string, depth: number, consumers: number): HeadraceError =>
  new HeadraceError(
    'engine-unavailable',
    `Another consumer is reading '${queue}', which has ${depth} waiting in addition to the messages that the consumer holds. Browsing would miss the held messages and change the order. Try again, or stop that consumer.`,
    { details: { queue, depth, consumers } },
  )

function holdAndVisit<T>(
  { consuming, options }: InspectionHost,
  queue: string,
  ready: number,
  visit: Visitor<T>,
  browseOptions: BrowseOptions,
): Promise<{ readonly result: T; readonly remaining: number }> {
  return withChannel(consuming, options, async (channel) => {
    const messages = await holdFirst(channel, options, queue, Math.min(ready, browseMax, browseOptions.prefetch), browseOptions)
    let remaining = ready
    const result = await visit(messages, async (removed) => {
      if (removed.length === 0) return
      const chosen = new Set(removed)
      const firstRemainingTag = messages.find((raw) => !chosen.has(raw))?.fields.deliveryTag
      try {
        acknowledge(channel, removed, firstRemainingTag ?? Number.POSITIVE_INFINITY)
      } catch (error) {
        throw channelError(options.target, `acknowledging in '${queue}'`, error)
      }
      remaining -= removed.length
      await flushAcknowledgements(channel, options, queue)
    })
    return { result, remaining }
  })
}

/** The broker notices the end of a channel a moment later. It takes away the consumer and gives back what that held in one step. */
export async function waitForRequeue(
  channel: Channel,
  options: ResolvedOptions,
  queue: string,
  count: number,
  waitMs: number,
): Promise<boolean> {
  for (const deadline = performance.now() + waitMs; performance.now() < deadline; await pause(requeuePollMs)) {
    const { ready, consumers } = await queueStateOf(channel, options, queue)
    if (ready >= count || consumers === 0) return ready >= count
  }
  return false
}

/** Waits for the end of the last consumer, for up to `requeueWaitMs`. */
const waitForNoConsumers = (channel: Channel, options: ResolvedOptions, queue: string): Promise<unknown> =>
  waitForRequeue(channel, options, queue, Number.POSITIVE_INFINITY, requeueWaitMs)

/** The first `count` messages, by a consumer that may hold `prefetch`. */
async function holdFirst(
  channel: Channel,
  options: ResolvedOptions,
  queue: string,
  count: number,
  { prefetch, quietMs }: BrowseOptions,
): Promise<ConsumeMessage[]> {
  const messages: ConsumeMessage[] = []
  await brokerCall(options, `inspecting queue '${queue}'`, channel.prefetch(prefetch))
  let more = deferred<void>()
  channel.on('close', () => more.resolve())
  const deliver = (raw: ConsumeMessage | null): void => {
    if (raw !== null && messages.length < count) messages.push(raw)
    more.resolve()
  }
  await brokerCall(options, `inspecting queue '${queue}'`, channel.consume(queue, deliver))
  for (let seen = -1; seen < messages.length && messages.length < count; ) {
    seen = messages.length
    more = deferred()
    await withTimeout(more.promise, quietMs)
    // A broker that is silent or gone must not pass for a queue that has no more.
    if (messages.length === seen) await queueStateOf(channel, options, queue)
  }
  return messages
}
