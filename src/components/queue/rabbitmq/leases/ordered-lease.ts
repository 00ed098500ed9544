/**
 * The lease on an ordered partition in RabbitMQ. Its token (see `lease-token.ts`) guarantees that there is only one
 * holder at a time.
 *
 * The broker closes a consumer that leaves a message unacknowledged for longer than the consumer timeout. A smaller
 * prefetch would not avoid this timeout, and has two drawbacks. Other keys would be stuck behind a slow key, and
 * consumers with different prefetch counts would reorder the messages (see `queue/rabbitmq/inspection/browse.ts`).
 *
 * To avoid the timeout, the lease *refetches* its messages. It closes its channel and receives the same messages, in
 * the same order, on a new channel. This is safe because the token keeps all other consumers out. During a refetch,
 * handlers keep running, positions stay the same, and acknowledgements wait. If a different message arrives, the lease
 * is lost.
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { detach } from '../../../../std/async/detach.ts'
import { Wakeup } from '../../../../std/async/wakeup.ts'
import { timedOut, withTimeout } from '../../../../std/async/timeout.ts'
import type { LeaseOptions, MessagePosition, QueueMessage, Tried, Tries } from '../../contract.ts'
import { jobOf, dedupeKey } from '../../reused-message-ids.ts'
import { waitForRequeue } from '../inspection/browse.ts'
import { closeChannel, openChannel, flushAcknowledgements } from '../channel-calls.ts'
import type { Delivered } from './deliveries.ts'
import { finishMsMax, firstTag, type LeaseHost, RabbitmqLease } from './lease.ts'
import { requeueCopyOf, requeueAfter } from './requeue.ts'
import type { LeaseToken } from './lease-token.ts'
import { partitionQueueName } from '../topology.ts'
import { headerNumber, idOf, redrivenHeader, dedupeKeyOf } from '../message-format.ts'

/** The fraction of the consumer timeout at which a refetch starts. It is late, because a policy may limit deliveries. */
const ageShareMax = 2 / 3

/** The key includes the number of redrives, because earlier counts remain stored if the lease holder was killed. */
const attemptsKey = (dedupeId: string, redriven = 0): string => (redriven === 0 ? dedupeId : `${dedupeId} ${redriven}`)
const attemptsKeyOf = (message: QueueMessage): string => attemptsKey(dedupeKey(message.id, jobOf(message)), message.redriven)

export class OrderedLease extends RabbitmqLease {
  readonly #token: LeaseToken
  readonly #queue: string
  /** Never rejects. */
  #refetching: Promise<void> | null = null
  /** The messages that a refetch still expects, in reverse order. */
  #awaitingRedelivery: Delivered[] = []
  readonly #allRedelivered = new Wakeup()

  private constructor(host: LeaseHost, leaseOptions: LeaseOptions, token: LeaseToken, channel: Channel) {
    super(host, leaseOptions, channel, token.epoch, token.base)
    this.#token = token
    this.#queue = partitionQueueName(host.name, leaseOptions.group, leaseOptions.partition)
    token.onLost(() => this.markLost())
  }

  /** `token` must already be granted. */
  static async open(host: LeaseHost, leaseOptions: LeaseOptions, token: LeaseToken): Promise<OrderedLease> {
    const lease = new OrderedLease(host, leaseOptions, token, await openChannel(host.consuming, host.options))
    return lease.begin(lease.#queue, leaseOptions.partition, host.options.prefetch)
  }

  override acknowledge(done: readonly MessagePosition[] | number): Promise<void> {
    return this.#refetching === null ? super.acknowledge(done) : this.#refetching.then(() => this.acknowledge(done))
  }

  async record(records: readonly Tried[]): Promise<boolean> {
    this.lifetime.throwIfClosed()
    if (records.length === 0) await this.#token.confirm()
    else await this.#token.recordAttempts(records.map(({ message, attempts, crashes }) => [attemptsKeyOf(message), { attempts, crashes }]))
    return true
  }

  /** Puts a message back by publishing a copy to the end of its queue. */
  async putBack({ position }: QueueMessage, counts: Tries, delayMs: number): Promise<void> {
    this.lifetime.throwIfClosed()
    const held = this.deliveries.get(position)
    if (held === undefined) return
    await this.host.sendConfirmed([requeueCopyOf(this.host.name, requeueAfter(held, counts, delayMs), this.#queue)])
    await this.acknowledge([held])
  }

  protected remove(held: Delivered): void {
    this.deliveries.remove(held, Number.POSITIVE_INFINITY)
    if (this.#token.hasAttempts) this.#token.clearAttempts(attemptsKey(dedupeKeyOf(held.raw), headerNumber(held.raw, redrivenHeader)))
  }

  protected override toMessage(delivered: Delivered): QueueMessage {
    const message = super.toMessage(delivered)
    return {
      ...message,
      ...this.#token.attemptCountsOf(attemptsKeyOf(message)),
      interrupted: message.interrupted && this.#token.previousDied,
    }
  }

  protected override deliver(raw: ConsumeMessage, partition: number): void {
    const awaited = this.#awaitingRedelivery.pop()
    if (awaited !== undefined) return this.#onRedelivered(awaited, raw)
    // The reserved positions should never run out. If they do, give up the lease, so that no position is assigned twice.
    if (this.lastPosition >= this.#token.reserved) return this.markLost()
    super.deliver(raw, partition)
  }

  protected async refresh(): Promise<void> {
    const { consuming, options } = this.host
    const { first } = this.deliveries
    if (first === undefined || performance.now() - first.deliveredAt < options.consumerTimeoutMs * ageShareMax) return
    const next = await this.lifetime.untilClosed(openChannel(consuming, options), (unwanted) => closeChannel(options, unwanted))
    this.#refetching = this.#refetchOn(next)
      .catch(() => {
        this.markLost()
        return closeChannel(options, next)
      })
      .finally(() => {
        this.#refetching = null
      })
    await this.#refetching
  }

  protected async finish(): Promise<void> {
    if ((await withTimeout(this.lifetime.settled(), finishMsMax)) !== timedOut) await withTimeout(this.#flushAcks(), finishMsMax)
  }

  protected override async close(isReleased: boolean): Promise<void> {
    // Close the channel before giving up the partition's lease, so that the next holder finds the unacknowledged messages back in
    // their queue.
    await super.close(isReleased)
    await (isReleased ? this.#token.release(this.lastPosition) : this.#token.close())
  }

  async #flushAcks(): Promise<void> {
    if (this.unflushedAcks > 0) await flushAcknowledgements(this.channel, this.host.options, this.#queue)
    this.unflushedAcks = 0
  }

  async #refetchOn(next: Channel): Promise<void> {
    const { lifetime, channel: old } = this
    const { options } = this.host
    try {
      await this.#flushAcks()
    } catch {
      // No message was requeued yet, so the next periodic check can retry the refetch. Do not await the closing of the
      // unused channel, because acknowledgements are blocked until this method returns.
      return detach(closeChannel(options, next))
    }
    lifetime.throwIfClosed()
    this.channel = this.watchChannel(next)
    this.#awaitingRedelivery = this.deliveries.all().reverse()
    await closeChannel(options, old)
    // Check that all unacknowledged messages are back in the queue. A RabbitMQ policy may have evicted them, and handlers must
    // not keep processing messages that have become dead letters.
    if (!(await lifetime.untilClosed(waitForRequeue(next, options, this.#queue, this.#awaitingRedelivery.length, options.timeoutMs))))
      return this.markLost()
    await lifetime.untilClosed(this.consume(firstTag, this.#queue, this.partition, options.prefetch))
    // The timeout applies only while no message arrives. Give up after two consecutive waits without a message, because the first
    // wait may have expired while this process was paused.
    for (let idleWaits = 0; this.#awaitingRedelivery.length > 0 && !lifetime.isClosed;) {
      const before = this.#awaitingRedelivery.length
      await this.#allRedelivered.wait({ ms: options.timeoutMs / 2, signal: lifetime.signal })
      idleWaits = this.#awaitingRedelivery.length < before ? 0 : idleWaits + 1
      if (idleWaits > 1) this.markLost()
    }
  }

  #onRedelivered(held: Delivered, raw: ConsumeMessage): void {
    if (!raw.content.equals(held.raw.content) || idOf(raw) !== idOf(held.raw)) return this.markLost()
    // Copy only the delivery tag from the redelivered message. Its `redelivered` flag would make the message count as interrupted
    // by a consumer's crash.
    held.raw.fields.deliveryTag = raw.fields.deliveryTag
    held.deliveredAt = performance.now()
    if (this.#awaitingRedelivery.length === 0) this.#allRedelivered.wake()
  }
}
