/**
 * A lease on one partition: a consumer of its messages, on a channel of its own. This is
 * what the two kinds have in common: `ordered-lease.ts` and `shared-lease.ts`.
 *
 * Positions count the deliveries from the base of the lease. What is delivered and not
 * acknowledged stays here, bounded by the prefetch. The broker ends a channel that holds
 * a message for `consumerTimeoutMs`, counted from its delivery and not from the start of
 * its handler: each kind has its way to `refresh` what it holds before that.
 *
 * States: live → over (released, lost with its connection, or its queue deleted).
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { checkInteger } from '../../../std/options/bounds.ts'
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
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { type Partitioning, keylessPartitions } from '../../partition.ts'
import { acknowledge, brokerCall, closeChannel } from '../channel-calls.ts'
import { channelError } from '../errors.ts'
import { type Delivered, Deliveries } from './deliveries.ts'
import type { Outgoing } from '../publishing/publisher.ts'
import type { BrokerContext } from './lease-token.ts'
import { messageFrom, partitionFor } from '../message-format.ts'

/** How long a lease that is given back waits for the broker, in milliseconds. */
export const finishMsMax = 5_000
/** How often the age of what is held is looked at within the consumer timeout. */
const ageChecksPerTimeout = 30

/** Names the consumer that a lease begins with: of its partition, or of the messages that died with their process. */
export const firstTag = 'headrace'

/** The topic, as a lease sees it. */
export interface LeaseHost extends BrokerContext, Partitioning {
  readonly name: string
  isPausedLocally(group: string): boolean
  /** Sends messages on; rejects unless all of them are kept. */
  sendConfirmed(messages: readonly Outgoing[]): Promise<void>
  addDeadLetter(lease: QueueLease, message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void>
  onLeaseEnded(lease: RabbitLease): void
}

export abstract class RabbitLease implements QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  protected readonly host: LeaseHost
  protected readonly lifetime = new Lifetime(() => this.#endedError())
  protected readonly deliveries: Deliveries
  protected channel: Channel
  /** The last position handed out. */
  protected lastPosition: number
  /** Acknowledgements that the queue may not have yet: the broker passes on some thirty, and the others when those are on disk. */
  protected unflushedAcks = 0
  readonly #wakeup = new Wakeup()
  /** AMQP does not answer acknowledgements. The broker takes the calls of a channel in order, so its answer to this one proves that it had ours. */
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
      // The next look tries again.
      if (this.#releasing === null) await this.refresh().catch(() => {})
    })
  }

  abstract record(records: readonly Tried[]): Promise<boolean>
  abstract putBack(message: QueueMessage, counts: Tries, delayMs: number): Promise<void>
  /** Sees to it that no message is held for as long as the broker allows. `lifetime.settled()` waits for it. */
  protected abstract refresh(): Promise<void>
  /** Takes a message out of `deliveries` as it is acknowledged. */
  protected abstract remove(held: Delivered): void
  /** Before the channel of a lease that is given back is closed. */
  protected abstract finish(): Promise<void>

  get lost(): AbortSignal {
    return this.lifetime.signal
  }

  /** Messages of a partition that were delivered and not acknowledged. */
  unacknowledgedCount(partition: number): number {
    return this.deliveries.all(partition).length
  }

  /** The first messages of a partition that are not acknowledged. */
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
      // Not known: whoever consumes next, perhaps we, begins where the broker says.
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

  /** A lease without its connection is gone; one with it lasts. */
  async extend(): Promise<boolean> {
    return !this.lifetime.isClosed
  }

  /** Once, however often it is called: what goes back goes as a copy. */
  release(): Promise<void> {
    this.#releasing ??= this.#release()
    return this.#releasing
  }

  /** Acknowledges all that was delivered, taken or not. Answers how many had not been. */
  async discardAll(): Promise<number> {
    const count = this.deliveries.all().length
    this.deliveries.withdraw(this.lastPosition)
    if (count > 0) await this.acknowledge(this.lastPosition)
    return count
  }

  /** A waiting take looks again. */
  wake(): void {
    this.#wakeup.wake()
  }

  markLost(): void {
    detach(this.#end(false))
  }

  /** Makes room for a take of so many; null when there is. */
  protected growPrefetch(_messagesMax: number): Promise<void> | null {
    return null
  }

  protected close(_isReleased: boolean): Promise<void> {
    return closeChannel(this.host.options, this.channel)
  }

  /** The lease ends with this channel, as long as it is its own. */
  protected watchChannel(channel: Channel): Channel {
    return channel.on('close', () => {
      if (channel === this.channel) this.markLost()
    })
  }

  /** Starts the first consumer. */
  protected async begin(queue: string, partition: number | null, prefetch: number): Promise<this> {
    try {
      await this.consume(firstTag, queue, partition, prefetch)
      return this
    } catch (error) {
      // The broker may have the consumer all the same: it would count as one of the group, or keep the partition from the next.
      await this.#end(false)
      throw error
    }
  }

  /** Without a partition, each message says where it belongs. */
  protected async consume(consumerTag: string, queue: string, partition: number | null, prefetch: number): Promise<void> {
    const { channel } = this
    const deliver = (raw: ConsumeMessage | null): void => {
      if (channel !== this.channel || this.lifetime.isClosed) return
      if (raw === null) this.markLost()
      else this.deliver(raw, partition ?? partitionFor(raw, this.host))
    }
    // In one go: an acknowledgement sets the prefetch, too.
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
    // The broker gives to another consumer what it did not hear of.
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
