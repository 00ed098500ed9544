/**
 * Inspects a queue by consuming its messages, holding them unacknowledged, and then returning them to the queue in
 * their original order. No other consumer receives the messages during the inspection. Use this only for queues whose
 * messages reach handlers as copies, so that the extra delivery does not count as an attempt (see `peek.ts`).
 *
 * A quorum queue keeps returned messages in a separate list, ahead of all other messages. A message that is returned
 * again goes to the end of that list. Holding and returning only a part of the list therefore changes the order. To
 * keep the order, an inspection must use the same prefetch as the queue's consumers, even if it needs only a few
 * messages. With a smaller prefetch, the inspection would hold a part of the list. With a larger prefetch, the next
 * consumer would.
 *
 * The messages are returned by closing the channel. The alternatives break the order: a nack of more than 32 messages
 * returns them in arbitrary order, and after a cancel the next consumer receives newer messages first.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { pause } from '../../../../std/async/backoff.ts'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import { withTimeout } from '../../../../std/async/timeout.ts'
import { acknowledge, brokerCall, flushAcknowledgements, queueStateOf, withChannel } from '../channel-calls.ts'
import { channelError } from '../errors.ts'
import { restoreEvicted } from '../evicted-messages.ts'
import { type InspectionHost, withInspectionLock } from './inspection-lock.ts'
import { probeQueue } from './queue-probes.ts'
import type { ResolvedOptions } from '../options.ts'
import { hasEvictedQueue, intakeName } from '../topology.ts'

/** The maximum number of messages that one inspection reads. */
export const browseMax = 10_000
/** The largest prefetch that AMQP's 16-bit count allows. It is used for queues that have no regular consumer. */
export const prefetchMax = 65_535
/** The maximum wait for the held messages to return to their queue. */
const requeueWaitMs = 2_000
const requeuePollMs = 5

/** Acknowledges held messages. Resolves when they have been removed from the queue. */
export type RemoveMessages = (messages: readonly ConsumeMessage[]) => Promise<void>

type Visitor<T> = (messages: readonly ConsumeMessage[], remove: RemoveMessages) => Promise<T>

export interface BrowseOptions {
  /** The prefetch count that the queue's consumers use. */
  readonly prefetch: number
  /** If no message arrives for this long, the remaining counted messages are assumed to have expired. */
  readonly quietMs: number
  /** The channel from `withInspectionLock`, if the caller already holds the lock. */
  readonly lockChannel?: Channel
}

export const browseWholeQueue: BrowseOptions = { prefetch: prefetchMax, quietMs: 1_000 }

/**
 * Calls `visit` with the first `browseMax` messages of a queue. Resolves when the messages that `visit` did not remove
 * are back in the queue.
 */
export async function browse<T>(host: InspectionHost, queue: string, visit: Visitor<T>, browseOptions = browseWholeQueue): Promise<T> {
  const { name, consuming, options } = host
  const visitEmpty = (): Promise<T> => visit([], async () => {})
  if (!hasEvictedQueue(queue)) {
    const { ready, consumers } = await probeQueue(consuming, options, queue)
    if (ready + consumers === 0) return visitEmpty()
  }
  const run = async (channel: Channel): Promise<T> => {
    const isIntake = queue === intakeName(name)
    // Another inspection can hold messages without the lock, if its process was killed.
    if (!isIntake) await waitForNoConsumers(channel, options, queue)
    await restoreEvicted(consuming, options, queue)
    const { ready, consumers } = await queueStateOf(channel, options, queue)
    if (consumers > 0 && !isIntake) throw queueInUseError(queue, ready, consumers)
    // If the intake has a consumer, there is nothing to inspect, because that consumer forwards messages immediately.
    if (consumers > 0 || ready === 0) return visitEmpty()
    const { result, remaining } = await holdAndVisit(host, queue, ready, visit, browseOptions)
    try {
      await waitForNoConsumers(channel, options, queue)
      if ((await queueStateOf(channel, options, queue)).ready < remaining) await restoreEvicted(consuming, options, queue, remaining)
    } catch {
      // The operation has already taken effect, so return its result even if the broker has just become unavailable.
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

/**
 * Waits until a queue has `count` ready messages or no consumers, and returns true if it has that many messages. The
 * broker notices a closed channel only after a short delay. It then removes the consumer and requeues that consumer's
 * messages in one step.
 */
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

const waitForNoConsumers = (channel: Channel, options: ResolvedOptions, queue: string): Promise<unknown> =>
  waitForRequeue(channel, options, queue, Number.POSITIVE_INFINITY, requeueWaitMs)

/** The returned messages stay unacknowledged. */
async function holdFirst(
  channel: Channel,
  options: ResolvedOptions,
  queue: string,
  count: number,
  { prefetch, quietMs }: BrowseOptions,
): Promise<ConsumeMessage[]> {
  const messages: ConsumeMessage[] = []
  await brokerCall(options, `inspecting queue '${queue}'`, channel.prefetch(prefetch))
  let more = Promise.withResolvers<void>()
  channel.on('close', () => more.resolve())
  const deliver = (raw: ConsumeMessage | null): void => {
    if (raw !== null && messages.length < count) messages.push(raw)
    more.resolve()
  }
  await brokerCall(options, `inspecting queue '${queue}'`, channel.consume(queue, deliver))
  for (let seen = -1; seen < messages.length && messages.length < count;) {
    seen = messages.length
    more = Promise.withResolvers()
    await withTimeout(more.promise, quietMs)
    // Probe the broker, so that an unresponsive or disconnected broker is not mistaken for a queue without further messages.
    if (messages.length === seen) await queueStateOf(channel, options, queue)
  }
  return messages
}
