/**
 * Calls on AMQP channels, each with a timeout. The broker closes a channel when it refuses a call, so a call that may
 * be refused must use a separate channel.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type Release, withTimeout } from '../../../std/async/timeout.ts'
import type { RabbitmqConnection } from './connection.ts'
import { channelError, isOutOfChannels, warnOfTimeout } from './errors.ts'
import type { ResolvedOptions } from './options.ts'

/**
 * Acknowledges messages with as few calls as possible, because the broker is slow with individual acknowledgements.
 * Returns the number of calls. One call covers all messages before `firstRemainingTag`, which is the delivery tag of
 * the first message that must stay unacknowledged.
 */
export function acknowledge(channel: Channel, messages: readonly ConsumeMessage[], firstRemainingTag: number): number {
  let calls = 0
  let last: ConsumeMessage | null = null
  for (const raw of messages) {
    if (raw.fields.deliveryTag < firstRemainingTag) {
      if (last === null || raw.fields.deliveryTag > last.fields.deliveryTag) last = raw
      continue
    }
    channel.ack(raw)
    calls += 1
  }
  if (last === null) return calls
  channel.ack(last, true)
  return calls + 1
}

/**
 * Resolves when a quorum queue has received all acknowledgements of a channel, so that the channel can be closed
 * safely.
 *
 * The broker forwards about thirty acknowledgements to the queue, and buffers the rest until the queue has written
 * those to disk. Requests to add or cancel a consumer follow the same path, in order. This function therefore adds and
 * cancels a consumer twice. The first round completes when the queue has the first thirty acknowledgements, and the
 * second round completes when it has all of them.
 */
export async function flushAcknowledgements(channel: Channel, options: ResolvedOptions, queue: string): Promise<void> {
  const action = `acknowledging in '${queue}'`
  await brokerCall(options, action, channel.prefetch(1))
  for (let round = 0; round < 2; round++) {
    const { consumerTag } = await brokerCall(
      options,
      action,
      // With a low priority, this temporary consumer receives no messages while another consumer has capacity.
      channel.consume(queue, () => {}, { priority: -1 }),
    )
    await brokerCall(options, action, channel.cancel(consumerTag))
  }
}

export interface QueueState {
  readonly ready: number
  readonly consumers: number
}

/** If a quorum queue does not report its counts within this time, the broker reports zero messages and consumers. */
const countMsMax = 250

/** A slow response with zero counts may only mean that the queue was too busy, so it is retried for up to `timeoutMs`. */
export async function queueStateOf(channel: Channel, options: ResolvedOptions, queue: string): Promise<QueueState> {
  const action = `inspecting queue '${queue}'`
  const deadline = performance.now() + options.timeoutMs
  for (let roundTripMs = Number.POSITIVE_INFINITY, attempt = 0; ; attempt++) {
    const sentAt = performance.now()
    const { messageCount: ready, consumerCount: consumers } = await brokerCall(options, action, channel.checkQueue(queue))
    const repliedAt = performance.now()
    if (ready > 0 || consumers > 0 || repliedAt - sentAt < countMsMax) return { ready, consumers }
    // Network latency could also explain a slow response. So measure the round-trip time with a call that involves no
    // queue. Never rely on a single slow call, since this process may have been paused.
    await brokerCall(options, action, channel.cancel('nobody'))
    roundTripMs = Math.min(roundTripMs, performance.now() - repliedAt)
    if (attempt === 0) continue
    if (repliedAt - sentAt - roundTripMs < countMsMax / 2) return { ready, consumers }
    if (repliedAt > deadline) throw timeoutError(options, action)
  }
}

const timeoutError = ({ target, timeoutMs }: ResolvedOptions, action: string): HeadraceError =>
  new HeadraceError('engine-timeout', `RabbitMQ at ${target.address} did not answer within ${timeoutMs} ms while ${action}.`)

/** Applies the timeout, and translates the errors. `action` describes the call, for example 'declaring queue x'. */
export async function brokerCall<T>(options: ResolvedOptions, action: string, work: Promise<T>, release?: Release<T>): Promise<T> {
  const { target, timeoutMs } = options
  const onTimeout = (): never => {
    throw timeoutError(options, action)
  }
  try {
    return await withTimeout(work, timeoutMs, onTimeout, release)
  } catch (error) {
    throw channelError(target, action, error)
  }
}

/**
 * Uses an overflow connection at the broker's channel limit. Errors on the channel are reported through its calls and
 * its 'close' event.
 */
export async function openChannel(connection: RabbitmqConnection, options: ResolvedOptions): Promise<Channel> {
  const model = await connection.acquire(options.timeoutMs)
  const opening = model.createChannel().then(
    (channel) => channel.on('error', (error) => warnOfTimeout(options, error)),
    (error: unknown) => {
      if (isOutOfChannels(error)) return null
      throw error
    },
  )
  const channel = await brokerCall(options, 'opening a channel', opening, (unwanted) => unwanted && closeChannel(options, unwanted))
  return channel ?? openChannel(connection.overflowConnection(), options)
}

/** The broker returns the channel's unacknowledged messages to their queues, in order. Never rejects. */
export async function closeChannel(options: ResolvedOptions, channel: Channel): Promise<void> {
  const closed = new Promise((resolve) => {
    // Also listen for the 'close' event, because `channel.close()` never settles if the connection is lost during the call.
    channel.once('close', resolve)
    channel.close().catch(resolve)
  })
  await withTimeout(closed, options.timeoutMs)
}

export async function withChannel<T>(
  connection: RabbitmqConnection,
  options: ResolvedOptions,
  run: (channel: Channel) => Promise<T>,
): Promise<T> {
  const channel = await openChannel(connection, options)
  try {
    return await run(channel)
  } finally {
    await closeChannel(options, channel)
  }
}
