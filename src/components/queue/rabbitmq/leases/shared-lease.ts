/**
 * The lease on the messages without a key. Every consumer that requests such a lease gets one, and consumes the queues
 * of all priorities.
 *
 * A prefetched message is unavailable to other consumers, and its consumer timeout is running. The prefetch therefore
 * follows the number of messages that the consumer requests at once. If a message still waits here for too long, it is
 * republished as a copy, and the prefetch is reset to its initial value. This leaves most of the consumer timeout to
 * the handler.
 *
 * The broker accepts no copies while a queue is full or an alarm is active. Waiting for that to end would block the
 * consumers, and only they can free up capacity. Such a message is therefore *parked*, which in this file means that it
 * stays in the lease until its next attempt. Only this lease then knows its attempt counts. A parked message is
 * requeued with a nack when it has been held for too long.
 *
 * A message that was interrupted by a crash stays parked until the broker has stored a copy that records the crash.
 * Otherwise the message could crash every consumer that starts.
 */
import { randomUUID } from 'node:crypto'
import type { ConsumeMessage } from 'amqplib'
import { pause } from '../../../../std/async/backoff.ts'
import { timedOut, withTimeout } from '../../../../std/async/timeout.ts'
import type { LeaseOptions, QueueMessage, Tried, Tries } from '../../contract.ts'
import { keylessPartitions } from '../../partition.ts'
import { brokerCall, openChannel, queueStateOf } from '../channel-calls.ts'
import type { Delivered } from './deliveries.ts'
import { finishMsMax, firstTag, type LeaseHost, RabbitmqLease } from './lease.ts'
import { checkConfirmed } from '../publishing/publisher.ts'
import { requeueCopyOf, attemptHeadersOf, type Requeue, requeueUnstarted, requeueAfter } from './requeue.ts'
import { againQueueName, partitionQueueName } from '../topology.ts'
import { dedupeKeyOf } from '../message-format.ts'

/** The fraction of the consumer timeout for which a message may wait for its handler to start. */
const waitShareMax = 1 / 6
/**
 * The fraction of the consumer timeout for which a message may be parked. It is large, because a policy may limit how
 * often a message is requeued.
 */
const parkShareMax = 2 / 3

/**
 * The broker forwards at least `immediateAcksMin` acknowledgements to a queue immediately. It may delay further
 * acknowledgements for about `ackFlushMs` milliseconds.
 */
const immediateAcksMin = 30
const ackFlushMs = 250

/** How long a lease that is being released waits for deliveries in flight. */
const fillWaitMsMax = 1_000
const fillPollMs = 5

/** On redelivery, a requeued message counts as interrupted if it is no longer remembered, or goes to another consumer. */
const requeuedMax = 20_000

/** True if a crash interrupted the last attempt, or if the retry is not yet due. */
const staysParked = ({ held, dueAt }: Requeue): boolean => held.raw.fields.redelivered || dueAt > Date.now()

export class SharedLease extends RabbitmqLease {
  /**
   * The prefetch for each priority queue, and the tags of the consumers on those queues. The client chooses the tags,
   * because the broker can have registered a consumer even if its response arrives too late.
   */
  #prefetch = 0
  #tags: readonly string[] = []
  #firstPrefetch = 0
  #overdue = 0
  /** Maps each parked message to the function that cancels its retry timer, or to null if it has no timer. */
  readonly #parked = new Map<Requeue, (() => void) | null>()
  /** The retry state of the messages that this lease has requeued, by id and job. */
  readonly #requeued = new Map<string, Omit<Requeue, 'held'> & { readonly isInterrupted: boolean }>()

  /** At first, the lease consumes only the `again` queue (see `topology.ts`). The first `take` adds the priority queues. */
  static async open(host: LeaseHost, leaseOptions: LeaseOptions): Promise<SharedLease> {
    const channel = await openChannel(host.consuming, host.options)
    const epoch = Date.now() * 1_000
    return new SharedLease(host, leaseOptions, channel, epoch, epoch).begin(againQueueName(host.name, leaseOptions.group), null, 1)
  }

  get overdue(): number {
    return this.#overdue
  }

  async record(records: readonly Tried[]): Promise<boolean> {
    this.lifetime.throwIfClosed()
    await Promise.all(records.map(({ message, ...counts }) => this.putBack(message, counts, 0)))
    return false
  }

  async putBack({ position }: QueueMessage, counts: Tries, delayMs: number): Promise<void> {
    this.lifetime.throwIfClosed()
    const held = this.deliveries.get(position)
    if (held !== undefined) await this.#sendBack([requeueAfter(held, counts, delayMs)])
  }

  protected remove(held: Delivered): void {
    this.deliveries.remove(held, this.#prefetch)
  }

  protected override growPrefetch(messagesMax: number): Promise<void> | null {
    const { prefetch } = this.host.options
    let wanted = Math.max(messagesMax, this.#firstPrefetch)
    for (const message of this.#parked.keys()) if (staysParked(message)) wanted += 1
    if (Math.min(wanted, prefetch) <= this.#prefetch) return null
    return this.#setPrefetch(Math.min(Math.max(wanted, this.#prefetch * 2), prefetch))
  }

  protected override deliver(raw: ConsumeMessage, partition: number): void {
    const id = this.#requeued.size > 0 && raw.fields.redelivered ? dedupeKeyOf(raw) : null
    const remembered = id === null ? undefined : this.#requeued.get(id)
    super.deliver(raw, partition)
    if (id === null || remembered === undefined) return
    this.#requeued.delete(id)
    raw.fields.redelivered = remembered.isInterrupted
    for (const held of this.deliveries.withdraw(this.lastPosition, this.lastPosition)) this.#park({ ...remembered, held })
  }

  protected async refresh(): Promise<void> {
    const overdue = this.deliveries.all().findLast((held) => this.#isOverdue(held))?.position ?? 0
    // Probe for a memory or disk alarm first, because the broker reports an alarm only to connections that publish.
    if (overdue > 0) await this.lifetime.untilClosed(this.host.publisher.probeAlarm())
    this.#overdue = overdue
    const waiting = this.deliveries.withdraw(overdue).map(requeueUnstarted)
    const returned = [...waiting, ...this.#parked.keys()]
    const isTooWide = waiting.length > 0 && this.#parked.size === 0 && this.#prefetch > this.#firstPrefetch
    this.#clearParked()
    try {
      if (isTooWide) await this.lifetime.untilClosed(this.#setPrefetch(this.#firstPrefetch))
      await this.#sendBack(returned)
    } catch {
      for (const message of returned) this.#park(message)
    }
  }

  /**
   * Republishes the unfinished messages, because a redelivery would count as a crash. Messages that already count as
   * interrupted are not copied, and the broker redelivers them.
   */
  protected async finish(): Promise<void> {
    if ((await withTimeout(this.#stopConsuming(), finishMsMax)) === timedOut) return
    const parked = new Map([...this.#parked.keys()].map((message) => [message.held, message]))
    this.#clearParked()
    const fresh = this.deliveries.all().filter(({ raw }) => !raw.fields.redelivered)
    await this.#sendBack(fresh.map((held) => parked.get(held) ?? requeueUnstarted(held)))
    // Wait a fixed time for the broker to pass its buffered acknowledgements on to its queues. There may be many of them: they
    // had to be sent one by one, because unacknowledged messages lie between the acknowledged ones. Cancelling an AMQP consumer
    // would confirm that the queues have them all, but no consumer is left to cancel.
    if (this.unflushedAcks > immediateAcksMin) await pause(ackFlushMs)
  }

  #isOverdue({ deliveredAt }: Delivered, share = waitShareMax): boolean {
    return performance.now() - deliveredAt > this.host.options.consumerTimeoutMs * share
  }

  /**
   * Requeues messages by publishing copies. If a queue refuses a copy that is not delayed, the copy goes to the `again`
   * queue, which ordinary publishers cannot fill up. Messages that still cannot be requeued are parked.
   */
  async #sendBack(messages: readonly Requeue[]): Promise<void> {
    const { name } = this.host
    const againQueue = againQueueName(name, this.group)
    const refused = await this.#publishCopies(messages, ({ held, crashes }) =>
      crashes > 1 ? againQueue : partitionQueueName(name, this.group, held.partition),
    )
    await this.#publishCopies(
      refused.filter(({ dueAt }) => dueAt === 0),
      () => againQueue,
    )
    for (const message of refused) this.#park(message)
  }

  /**
   * Publishes copies of the messages and acknowledges the originals. Returns the messages whose copies were not
   * accepted. No timeout may interrupt this method between publishing and acknowledging, because both the copy and the
   * original would then exist.
   */
  async #publishCopies(candidates: readonly Requeue[], queueOf: (message: Requeue) => string): Promise<Requeue[]> {
    const { name, publisher } = this.host
    // Skip the messages that the lease no longer holds. They were purged, or were requeued when the channel closed.
    const messages = candidates.filter(({ held }) => this.#holds(held))
    // Copies that an alarm blocks would arrive after the alarm ends, and would duplicate the original messages.
    if (messages.length === 0 || publisher.isBlocked) return messages
    const copies = messages.map((message) => requeueCopyOf(name, message, queueOf(message)))
    const confirmations = await publisher.send(copies)
    await this.acknowledge(messages.flatMap(({ held }, index) => (confirmations[index] === 'confirmed' ? held : [])))
    if (confirmations.includes('returned')) checkConfirmed(copies, confirmations)
    return messages.filter((_, index) => confirmations[index] === 'refused')
  }

  #holds({ position }: Delivered): boolean {
    return !this.lifetime.isClosed && this.deliveries.get(position) !== undefined
  }

  #park(message: Requeue): void {
    const { held, dueAt } = message
    if (!this.#holds(held)) return
    const isInterrupted = held.raw.fields.redelivered
    if (this.#isOverdue(held, parkShareMax)) return this.#requeue(message)
    this.#parked.set(
      message,
      isInterrupted ? null : this.lifetime.after(Math.max(0, dueAt - Date.now()), 'idle', () => this.#unpark(message)),
    )
    // A parked message uses up part of the prefetch, so wake a waiting `take`, which raises the prefetch.
    if (staysParked(message)) this.wake()
  }

  #unpark(message: Requeue): void {
    const { held } = message
    this.#parked.delete(message)
    if (!this.#holds(held)) return
    if (this.#isOverdue(held)) return this.#requeue(message)
    held.raw.properties.headers = { ...held.raw.properties.headers, ...attemptHeadersOf(message) }
    this.deliveries.offerAgain(held)
    this.wake()
  }

  #clearParked(): void {
    for (const cancel of this.#parked.values()) cancel?.()
    this.#parked.clear()
  }

  #requeue({ held, ...remembered }: Requeue): void {
    if (this.#requeued.size >= requeuedMax) this.#requeued.clear()
    this.#requeued.set(dedupeKeyOf(held.raw), { ...remembered, isInterrupted: held.raw.fields.redelivered })
    this.remove(held)
    try {
      this.channel.nack(held.raw)
    } catch {
      // The channel or its connection is closing.
      this.markLost()
    }
  }

  /** After the cancellation, the queues have received all earlier acknowledgements. */
  async #stopConsuming(): Promise<void> {
    const { options, name } = this.host
    await this.lifetime.settled()
    await Promise.all(
      this.#tags.map((tag, index) => this.#waitUntilFilled(tag, partitionQueueName(name, this.group, keylessPartitions[index] as number))),
    )
    for (const tag of [...this.#tags, firstTag]) await brokerCall(options, 'ending a consumer', this.channel.cancel(tag))
    await brokerCall(options, 'acknowledging', this.channel.prefetch(1))
    this.unflushedAcks = 0
  }

  /**
   * Waits until a consumer's prefetch is full or its queue is empty, so that the broker stops sending it messages. A
   * message that is sent while the consumer is being cancelled would be redelivered, and would wrongly count as
   * interrupted by a crash.
   */
  async #waitUntilFilled(tag: string, queue: string): Promise<void> {
    const held = (): number => this.deliveries.all().filter(({ raw }) => raw.fields.consumerTag === tag).length
    for (const deadline = performance.now() + fillWaitMsMax; performance.now() < deadline; await pause(fillPollMs)) {
      if (held() >= this.#prefetch) return
      const { ready } = await queueStateOf(this.channel, this.host.options, queue)
      if (ready === 0) return
    }
  }

  /** Replaces the consumers, because the prefetch of an existing consumer cannot be changed. */
  async #setPrefetch(prefetch: number): Promise<void> {
    const { options, name } = this.host
    this.#prefetch = prefetch
    this.#firstPrefetch ||= prefetch
    const before = this.#tags
    const tags = new Map(keylessPartitions.map((partition) => [randomUUID(), partition]))
    this.#tags = [...tags.keys()]
    // Issue all calls synchronously. The channel then executes them in order, even if the caller stops waiting for them.
    await Promise.all([
      ...[...tags].map(([tag, partition]) => this.consume(tag, partitionQueueName(name, this.group, partition), partition, prefetch)),
      ...before.map((tag) => brokerCall(options, 'ending a consumer', this.channel.cancel(tag))),
    ])
  }
}
