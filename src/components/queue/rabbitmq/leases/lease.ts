/**
 * The base class of the two kinds of lease, in `ordered-lease.ts` and `shared-lease.ts`. A lease consumes the messages
 * of one partition on a dedicated channel.
 *
 * Each delivery gets the next *position*, counted from the lease's base position. Delivered messages stay in memory
 * until they are acknowledged, and the prefetch limits their number.
 *
 * The broker closes a channel that holds a message for `consumerTimeoutMs`. This time counts from the delivery of the
 * message, not from the start of its handler. Each kind of lease implements `refresh` to renew its messages before the
 * timeout.
 *
 * States: live → closed (the lease was released, its connection was lost, or its queue was deleted).
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { checkInteger } from '../../../../std/options/bounds.ts'
import {
  type DeathReason,
  type LeaseOptions,
  type MessagePosition,
  type QueueLease,
  type QueueMessage,
  queueLeaseLost,
  type TakeOptions,
  type Tried,
  type Tries,
  queueClosed,
} from '../../contract.ts'
import { detach } from '../../../../std/async/detach.ts'
import { Lifetime } from '../../../../std/async/lifetime.ts'
import { Coalescer } from '../../../../std/async/coalescer.ts'
import { Wakeup } from '../../../../std/async/wakeup.ts'
import { type Partitioning, keylessPartitions } from '../../partition.ts'
import { acknowledge, brokerCall, closeChannel } from '../channel-calls.ts'
import { channelError } from '../errors.ts'
import { type Delivered, Deliveries } from './deliveries.ts'
import type { Outgoing } from '../publishing/publisher.ts'
import type { BrokerContext } from './lease-token.ts'
import { messageFrom, partitionFor } from '../message-format.ts'

/** How long a lease waits for the broker while it is being released. */
export const finishMsMax = 5_000
/** How many times per consumer timeout the lease checks the age of its unacknowledged messages. */
const ageChecksPerTimeout = 30

/** The tag of a lease's first consumer, which reads the ordered partition or, in a shared lease, the `again` queue. */
export const firstTag = 'headrace'

export interface LeaseHost extends BrokerContext, Partitioning {
  readonly name: string
  isPausedLocally(group: string): boolean
  /** Rejects unless the broker confirms all messages. */
  sendConfirmed(messages: readonly Outgoing[]): Promise<void>
  addDeadLetter(lease: QueueLease, message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void>
  onLeaseEnded(lease: RabbitmqLease): void
}

export abstract class RabbitmqLease implements QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  protected readonly host: LeaseHost
  protected readonly lifetime = new Lifetime(() => this.#endedError())
  protected readonly deliveries: Deliveries
  protected channel: Channel
  /** The position that was assigned to the most recently delivered message. */
  protected lastPosition: number
  /** The acknowledgements that may not have reached the quorum queue yet (see `flushAcknowledgements`). */
  protected unflushedAcks = 0
  readonly #wakeup = new Wakeup()
  /**
   * Waits until the broker has received all earlier acknowledgements. AMQP sends no response to an acknowledgement. But
   * the broker processes a channel's calls in order, so its response to this prefetch call serves as proof.
   */
  readonly #ackBarrier = new Coalescer(() =>
    brokerCall(this.host.options, 'acknowledging', this.channel.prefetch(this.host.options.prefetch)),
  )
  #releasing: Promise<void> | null = null

  protected constructor(host: LeaseHost, { group, partition }: LeaseOptions, channel: Channel, epoch: number, base: number) {
    this.group = group
    this.partition = partition
    this.epoch = epoch
    this.lastPosition = base
    this.host = host
    this.deliveries = new Deliveries(partition < 0 ? keylessPartitions : [partition])
    this.channel = this.watchChannel(channel)
    this.lifetime.every(host.options.consumerTimeoutMs / ageChecksPerTimeout, 'idle', async () => {
      // If the refresh fails, the next periodic check retries it.
      if (this.#releasing === null) await this.refresh().catch(() => {})
    })
  }

  abstract record(records: readonly Tried[]): Promise<boolean>
  abstract putBack(message: QueueMessage, counts: Tries, delayMs: number): Promise<void>
  /** Makes the broker redeliver the messages that have been held for long. `lifetime.settled()` waits for a refresh. */
  protected abstract refresh(): Promise<void>
  protected abstract remove(held: Delivered): void
  /** Runs when the lease is released, before its channel is closed. */
  protected abstract finish(): Promise<void>

  get lost(): AbortSignal {
    return this.lifetime.signal
  }

  unacknowledgedCount(partition: number): number {
    return this.deliveries.all(partition).length
  }

  peek(partition: number, limit: number): QueueMessage[] {
    const held = this.deliveries.all(partition)
    return held.slice(0, limit).map((each) => this.toMessage(each))
  }

  async take({ messagesMax, bytesMax, waitMs, signal }: TakeOptions): Promise<QueueMessage[]> {
    checkInteger('messagesMax', messagesMax, 1, 1_000_000)
    const deadline = performance.now() + waitMs
    for (;;) {
      this.lifetime.throwIfClosed()
      if (signal?.aborted === true) return []
      const growing = this.growPrefetch(messagesMax)
      if (growing !== null) {
        await growing
        continue
      }
      const next = this.host.isPausedLocally(this.group) ? Number.POSITIVE_INFINITY : this.deliveries.take(messagesMax, bytesMax)
      if (typeof next !== 'number') return next.map((delivered) => this.toMessage(delivered))
      const leftMs = deadline - performance.now()
      if (leftMs <= 0 && next === Number.POSITIVE_INFINITY) return []
      await this.#wakeup.wait({ ms: Math.min(next, Math.max(leftMs, 0)), signal })
    }
  }

  async acknowledge(done: readonly MessagePosition[] | number): Promise<void> {
    this.lifetime.throwIfClosed()
    const { channel, deliveries } = this
    const acknowledged: ConsumeMessage[] = []
    for (const { position } of typeof done === 'number' ? deliveries.upTo(done) : done) {
      const held = deliveries.get(position)
      if (held === undefined) continue
      this.remove(held)
      acknowledged.push(held.raw)
    }
    if (acknowledged.length === 0) return
    const { options } = this.host
    try {
      this.unflushedAcks += acknowledge(channel, acknowledged, deliveries.first?.raw.fields.deliveryTag ?? Number.POSITIVE_INFINITY)
      await this.#ackBarrier.run()
    } catch (error) {
      this.lifetime.throwIfClosed()
      // It is unknown whether the broker received the acknowledgement, so give up the lease. The next holder, which may be this
      // process, continues from the broker's state.
      this.markLost()
      throw channelError(options.target, 'acknowledging', error)
    }
  }

  async bury(message: QueueMessage, reason: DeathReason): Promise<void> {
    this.lifetime.throwIfClosed()
    const raw = this.deliveries.get(message.position)?.raw
    if (raw === undefined) return
    const isPlain = message.malformed === null && message.redriven === 0
    await this.host.addDeadLetter(this, message, reason, isPlain ? null : raw)
    await this.acknowledge([message])
  }

  /** A RabbitMQ lease needs no extension, because it lasts as long as its connection. */
  async extend(): Promise<boolean> {
    return !this.lifetime.isClosed
  }

  /** Repeated calls share one release, because releasing twice would republish the unfinished messages twice. */
  release(): Promise<void> {
    this.#releasing ??= this.#release()
    return this.#releasing
  }

  /** Acknowledges all delivered messages, including those that `take` has not returned yet. Returns their number. */
  async discardAll(): Promise<number> {
    const count = this.deliveries.all().length
    this.deliveries.withdraw(this.lastPosition)
    if (count > 0) await this.acknowledge(this.lastPosition)
    return count
  }

  wake(): void {
    this.#wakeup.wake()
  }

  markLost(): void {
    detach(this.#end(false))
  }

  /** Raises the prefetch so that one `take` can return this many messages. Returns null if it does not need to grow. */
  protected growPrefetch(_messagesMax: number): Promise<void> | null {
    return null
  }

  protected close(_isReleased: boolean): Promise<void> {
    return closeChannel(this.host.options, this.channel)
  }

  /** Marks the lease as lost when the channel closes, unless the lease has switched to another channel by then. */
  protected watchChannel(channel: Channel): Channel {
    return channel.on('close', () => {
      if (channel === this.channel) this.markLost()
    })
  }

  protected async begin(queue: string, partition: number | null, prefetch: number): Promise<this> {
    try {
      await this.consume(firstTag, queue, partition, prefetch)
      return this
    } catch (error) {
      // Close the channel, because the broker may have registered the consumer despite the error. That consumer would count as a
      // member of the group, or would block the partition for the next holder.
      await this.#end(false)
      throw error
    }
  }

  /** If `partition` is null, the partition of each message is derived from its headers. */
  protected async consume(consumerTag: string, queue: string, partition: number | null, prefetch: number): Promise<void> {
    const { channel } = this
    const deliver = (raw: ConsumeMessage | null): void => {
      if (channel !== this.channel || this.lifetime.isClosed) return
      if (raw === null) this.markLost()
      else this.deliver(raw, partition ?? partitionFor(raw, this.host))
    }
    // Issue the `prefetch` and `consume` calls synchronously. Acknowledging a message also sets the channel's prefetch, and must
    // not happen between the two calls.
    const calls = [channel.prefetch(prefetch), channel.consume(queue, deliver, { consumerTag })]
    await brokerCall(this.host.options, `consuming '${queue}'`, Promise.all(calls))
  }

  protected deliver(raw: ConsumeMessage, partition: number): void {
    this.lastPosition += 1
    this.deliveries.add({ position: this.lastPosition, partition, raw, deliveredAt: performance.now() })
    this.wake()
  }

  protected toMessage({ position, partition, raw }: Delivered): QueueMessage {
    return messageFrom(raw, partition, this.host, position)
  }

  async #release(): Promise<void> {
    // Errors can be ignored, because the broker redelivers all unacknowledged messages to another consumer.
    if (!this.lifetime.isClosed) await this.finish().catch(() => {})
    await this.#end(true)
  }

  #end(isReleased: boolean): Promise<void> {
    return this.lifetime.close(() => {
      this.wake()
      this.host.onLeaseEnded(this)
      return this.close(isReleased)
    })
  }

  #endedError(): Error {
    return this.host.consuming.isClosed ? queueClosed() : queueLeaseLost(this.host.name, this.group, this.partition)
  }
}
