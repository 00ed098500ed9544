/**
 * Routes messages from a topic's intake queue to their destination queues. The intake queue receives delayed messages,
 * and messages from clients that do not compute the partition from the key.
 *
 * The router runs in every process that holds a lease on the topic. The broker delivers the intake queue to only one of
 * these processes at a time.
 *
 * A malformed message is forwarded unchanged, to the partition of its key if it has a key. The consumer of that
 * partition moves the message to the dead letters and records the reason.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { partitionName } from '../contract.ts'
import { brokerCall, closeChannel, openChannel, flushAcknowledgements } from './channel-calls.ts'
import { rejectEvicted } from './evicted-messages.ts'
import { type ForwardedMessage, MessageForwarder } from './message-forwarder.ts'
import type { LeaseHost } from './leases/lease.ts'
import type { Outgoing } from './publishing/publisher.ts'
import { declareEvicted, exchangeName, intakeName, intakePrefetch, queuePrefix } from './topology.ts'
import { dueAtOf, DueBuffer, nextDelayQueue, targetQueueOf, clearedDelayHeaders } from './delay-queues.ts'
import { partitionFor, republishProperties } from './message-format.ts'

const retryBaseMs = 50
const retryMaxMs = 5_000

export class IntakeRouter {
  readonly #host: LeaseHost
  readonly #lifetime = new Lifetime()
  #isStarted = false

  constructor(host: LeaseHost) {
    this.#host = host
  }

  /** Routing continues until `stop` is called, and resumes after a lost connection. */
  start(): void {
    if (!this.#isStarted) detach(this.#run())
    this.#isStarted = true
  }

  /** Resolves when the messages in flight have arrived, because the next router would otherwise forward them again. */
  stop(): Promise<void> {
    return this.#lifetime.close()
  }

  async #run(): Promise<void> {
    const { options, consuming } = this.#host
    const lifetime = this.#lifetime
    for (let failures = 0; !lifetime.isClosed; failures++) {
      try {
        const channel = await lifetime.untilClosed(openChannel(consuming, options), (unwanted) => closeChannel(options, unwanted))
        await lifetime.track(this.#serve(channel))
        failures = 0
      } catch {
        // The partition leases already report that the broker is unavailable, so this routing loop only waits and retries.
      }
      await pause(backoffMs(failures, retryBaseMs, retryMaxMs), lifetime.signal)
    }
  }

  /** Ends when the channel closes, the broker cancels the consumer, or `stop` is called. */
  async #serve(channel: Channel): Promise<void> {
    const { options, name } = this.#host
    const session = new Lifetime()
    const ended = Promise.withResolvers<void>()
    session.onClose(ended.resolve)
    channel.on('close', () => session.end())
    const unregister = this.#lifetime.onClose(() => session.end())
    const forwarder = new MessageForwarder(this.#host, channel, session)
    const forward = (raw: ConsumeMessage): void => forwarder.add({ raw, ...this.#nextHop(raw, route) })
    const route = (raw: ConsumeMessage): void => {
      if (!session.isClosed && !dueBuffer.tryAdd(raw)) forward(raw)
    }
    const dueBuffer = new DueBuffer((due) => due.forEach(forward), session.signal)
    try {
      // This queue may be missing if the topic has not been upgraded, and was opened with `find`.
      await declareEvicted(channel, options, intakeName(name))
      await rejectEvicted(channel, options, intakeName(name))
      await brokerCall(options, 'setting the prefetch', channel.prefetch(intakePrefetch))
      session.throwIfClosed()
      await brokerCall(
        options,
        `consuming '${intakeName(name)}'`,
        channel.consume(intakeName(name), (raw) => {
          if (raw === null) session.end()
          else route(raw)
        }),
      )
      await ended.promise
      await session.settled()
      if (this.#lifetime.isClosed) await flushAcknowledgements(channel, options, intakeName(name))
    } finally {
      unregister()
      session.end()
      await closeChannel(options, channel)
    }
  }

  /** `route` is called to route the message again as if it had just been delivered. */
  #nextHop(raw: ConsumeMessage, route: (raw: ConsumeMessage) => void): Omit<ForwardedMessage, 'raw'> {
    const { name } = this.#host
    const { content } = raw
    const to = (exchange: string, routingKey: string, changes = clearedDelayHeaders): Outgoing => ({
      exchange,
      routingKey,
      content,
      properties: republishProperties(raw, changes),
    })
    const dueAt = dueAtOf(raw)
    if (dueAt > Date.now()) {
      const delayQueue = nextDelayQueue(name, dueAt)
      const reroute = (): boolean => {
        if (delayQueue !== intakeName(name) && nextDelayQueue(name, dueAt) === delayQueue) return false
        route(raw)
        return true
      }
      return { outgoing: to('', delayQueue, {}), dropIfUnroutable: false, reroute }
    }
    const target = targetQueueOf(raw)
    // A message with a target queue is a retry for a single group. It may be dropped if that queue is missing, because
    // a group's queues are deleted only when its messages are no longer needed.
    if (target?.startsWith(queuePrefix(name)) === true) return { outgoing: to('', target), dropIfUnroutable: true }
    return { outgoing: to(exchangeName(name), partitionName(partitionFor(raw, this.#host))), dropIfUnroutable: false }
  }
}
