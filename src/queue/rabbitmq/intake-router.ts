/**
 * Moves messages from the intake of a topic to where they belong: those of
 * clients that do not hash keys, and delayed ones.
 *
 * It runs in every process that holds a lease of the topic; the broker gives the
 * queue to one of them at a time.
 *
 * What cannot be a message is moved as it is, to the partition of its key if it
 * has one: the consumer there buries it with the reason.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { partitionName } from '../contract.ts'
import { brokerCall, closeChannel, openChannel, flushAcknowledgements } from './channel-calls.ts'
import { rejectEvicted } from './evicted-messages.ts'
import { type ForwardedMessage, Forwarder } from './forwarder.ts'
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

  /** Goes on until `stop`, over lost connections. */
  start(): void {
    if (!this.#isStarted) detach(this.#run())
    this.#isStarted = true
  }

  /** Resolves when what was on its way is where it belongs: else the next process would send it again. */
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
        // The leases tell of a broker that is away; here it is only waited for.
      }
      await pause(backoffMs(failures, retryBaseMs, retryMaxMs), lifetime.signal)
    }
  }

  /** Ends with its channel or its consumer, or by `stop`. */
  async #serve(channel: Channel): Promise<void> {
    const { options, name } = this.#host
    const session = new Lifetime()
    const ended = deferred<void>()
    session.onClose(ended.resolve)
    channel.on('close', () => session.end())
    const unregister = this.#lifetime.onClose(() => session.end())
    const forwarder = new Forwarder(this.#host, channel, session)
    const forward = (raw: ConsumeMessage): void => forwarder.add({ raw, ...this.#nextHop(raw, route) })
    const route = (raw: ConsumeMessage): void => {
      if (!session.isClosed && !dueBuffer.tryAdd(raw)) forward(raw)
    }
    const dueBuffer = new DueBuffer((due) => due.forEach(forward), session.signal)
    try {
      // A topic of an earlier release that was found, not declared, has none.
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

  /** Where a message goes from here. `route` takes it as if it had just come. */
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
    // A retry, for its group alone. The queues of a group go when nobody wants its messages any more.
    if (target?.startsWith(queuePrefix(name)) === true) return { outgoing: to('', target), dropIfUnroutable: true }
    return { outgoing: to(exchangeName(name), partitionName(partitionFor(raw, this.#host))), dropIfUnroutable: false }
  }
}
