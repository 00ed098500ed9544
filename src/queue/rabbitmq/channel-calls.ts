/**
 * Calls on channels, each with a bound. AMQP answers a wrong call by closing its
 * channel, so a call that may be refused has a channel of its own.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type Release, withTimeout } from '../../std/async/timeout.ts'
import type { RabbitConnection } from './connection.ts'
import { channelError, isOutOfChannels, warnOfTimeout } from './errors.ts'
import type { ResolvedOptions } from './options.ts'

/**
 * Acknowledges messages in as few calls as can be, and returns how many: the broker is
 * slow with single ones. Those before `firstRemainingTag`, the delivery tag of the first message
 * that stays, go in one.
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
 * Resolves when a quorum queue has all acknowledgements of a channel, which may then
 * be closed. The broker passes on some thirty of them, and the others when the queue
 * has written those to disk. Consumers come and go by the same way, in order: the
 * first one is answered when the queue has the thirty, the second when it has all.
 */
export async function flushAcknowledgements(channel: Channel, options: ResolvedOptions, queue: string): Promise<void> {
  const action = `acknowledging in '${queue}'`
  await brokerCall(options, action, channel.prefetch(1))
  for (let round = 0; round < 2; round++) {
    const { consumerTag } = await brokerCall(
      options,
      action,
      // It gets nothing while another one has room.
      channel.consume(queue, () => {}, { priority: -1 }),
    )
    await brokerCall(options, action, channel.cancel(consumerTag))
  }
}

export interface QueueState {
  /** Messages that wait to be delivered. */
  readonly ready: number
  readonly consumers: number
}

/** How long the broker waits for a quorum queue to count, in milliseconds. Then it answers for it: no messages, no consumers. */
const countMsMax = 250

/** Asks again when the queue may only have been too busy to answer, for up to `timeoutMs`. */
export async function queueStateOf(channel: Channel, options: ResolvedOptions, queue: string): Promise<QueueState> {
  const action = `inspecting queue '${queue}'`
  const deadline = performance.now() + options.timeoutMs
  for (let roundTripMs = Number.POSITIVE_INFINITY, attempt = 0; ; attempt++) {
    const sentAt = performance.now()
    const { messageCount: ready, consumerCount: consumers } = await brokerCall(options, action, channel.checkQueue(queue))
    const repliedAt = performance.now()
    if (ready > 0 || consumers > 0 || repliedAt - sentAt < countMsMax) return { ready, consumers }
    // A broker that is far away takes as long for a call that asks no queue. One slow call may be this process standing still.
    await brokerCall(options, action, channel.cancel('nobody'))
    roundTripMs = Math.min(roundTripMs, performance.now() - repliedAt)
    if (attempt === 0) continue
    if (repliedAt - sentAt - roundTripMs < countMsMax / 2) return { ready, consumers }
    if (repliedAt > deadline) throw timeoutError(options, action)
  }
}

const timeoutError = ({ target, timeoutMs }: ResolvedOptions, action: string): HeadraceError =>
  new HeadraceError('engine-timeout', `RabbitMQ at ${target.address} did not answer within ${timeoutMs} ms while ${action}.`)

/** Bounds and translates an answer of the broker. `action` names the call: 'declaring queue x'. */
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
 * Opens a channel, on a further connection when this one has as many as the broker
 * allows. What goes wrong on it is told by its calls and its 'close' event.
 */
export async function openChannel(connection: RabbitConnection, options: ResolvedOptions): Promise<Channel> {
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

/** Closes a channel, unless it is closed; what it holds unacknowledged goes back to its queues, in order. Never rejects. */
export async function closeChannel(options: ResolvedOptions, channel: Channel): Promise<void> {
  const closed = new Promise((resolve) => {
    // When the connection is lost meanwhile, the client never answers the call.
    channel.once('close', resolve)
    channel.close().catch(resolve)
  })
  await withTimeout(closed, options.timeoutMs)
}

export async function withChannel<T>(
  connection: RabbitConnection,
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
