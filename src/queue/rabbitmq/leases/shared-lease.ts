/**
 * A lease of the messages without a key. Whoever asks gets one, and consumes the queues
 * of all priorities.
 *
 * What is here no other consumer can have, and its consumer timeout runs. So the prefetch
 * is what is asked for at once. A message that has waited here for long all the same goes
 * back as a copy, and the prefetch to what it was at first: a handler has most of the
 * timeout for itself.
 *
 * A full queue, or a broker in an alarm, takes no copies. To wait for it would stop the only
 * ones who can make room. So such a message *rests* here until its next try, and is requeued
 * when it is overdue. Its tries are then known only to this lease. One whose process died
 * rests until the broker has that on record, or it could kill every consumer that starts.
 */
import { randomUUID } from 'node:crypto'
import type { ConsumeMessage } from 'amqplib'
import { pause } from '../../../std/async/backoff.ts'
import { timedOut, withTimeout } from '../../../std/async/timeout.ts'
import type { LeaseOptions, QueueMessage, Tried, Tries } from '../../contract.ts'
import { keylessPartitions } from '../../partition.ts'
import { brokerCall, openChannel, queueStateOf } from '../channel-calls.ts'
import type { Delivered } from './deliveries.ts'
import { finishMsMax, firstTag, type LeaseHost, RabbitLease } from './lease.ts'
import { checkConfirmed } from '../publishing/publisher.ts'
import { requeueCopyOf, attemptHeadersOf, type Requeue, requeueUnstarted, requeueAfter } from './requeue.ts'
import { againQueueName, partitionQueueName } from '../topology.ts'
import { dedupeKeyOf } from '../message-format.ts'

/** The share of the consumer timeout that a message may wait for its handler. */
const waitShareMax = 1 / 6
/** The same for one that rests. A policy may limit how often it is requeued. */
const parkShareMax = 2 / 3

/** Acknowledgements that the broker passes on at once, at least, and how long it may hold back others, about, in milliseconds. */
const immediateAcksMin = 30
const ackFlushMs = 250

/** How long a lease that is given back waits for what is on its way to it, in milliseconds, and how often it looks. */
const fillWaitMsMax = 1_000
const fillPollMs = 5

/** Requeued messages that are remembered. One that is not, or goes to another consumer, comes as interrupted. */
const requeuedMax = 20_000

/** Whether a message that stays here is not about to be taken again. */
const staysParked = ({ held, dueAt }: Requeue): boolean => held.raw.fields.redelivered || dueAt > Date.now()

export class SharedLease extends RabbitLease {
  /** Of each queue, and its consumers. They are named here: the broker has one whose answer came too late all the same. */
  #prefetch = 0
  #tags: readonly string[] = []
  #firstPrefetch = 0
  #overdue = 0
  /** With what ends the timer of each. */
  readonly #parked = new Map<Requeue, (() => void) | null>()
  /** By id and job. */
  readonly #requeued = new Map<string, Omit<Requeue, 'held'> & { readonly isInterrupted: boolean }>()

  /** Of the queues of the priorities it consumes only when it is asked for messages. */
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
    // The broker tells of an alarm only who publishes.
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

  /** What was not begun goes back as new: else it would count as interrupted. */
  protected async finish(): Promise<void> {
    if ((await withTimeout(this.#stopConsuming(), finishMsMax)) === timedOut) return
    const parked = new Map([...this.#parked.keys()].map((message) => [message.held, message]))
    this.#clearParked()
    const fresh = this.deliveries.all().filter(({ raw }) => !raw.fields.redelivered)
    await this.#sendBack(fresh.map((held) => parked.get(held) ?? requeueUnstarted(held)))
    // One by one, since others are between them: no consumer is left whose end could tell that the broker has all.
    if (this.unflushedAcks > immediateAcksMin) await pause(ackFlushMs)
  }

  #isOverdue({ deliveredAt }: Delivered, share = waitShareMax): boolean {
    return performance.now() - deliveredAt > this.host.options.consumerTimeoutMs * share
  }

  /** What its own queue refuses goes to `againQueue`, which no publisher fills. */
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

  /** Answers those that were not taken. No bound of ours comes between the copies and the acknowledgement, or both would be there. */
  async #publishCopies(candidates: readonly Requeue[], queueOf: (message: Requeue) => string): Promise<Requeue[]> {
    const { name, publisher } = this.host
    // Others were purged, or went back with the channel.
    const messages = candidates.filter(({ held }) => this.#holds(held))
    // What is sent into an alarm arrives when that is over, beside the messages themselves.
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
    // A take makes room beside it.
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

  /** When the consumers are gone, the queues have what was acknowledged until then. */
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
   * Resolves when a consumer has all that it can have. What the broker sends it while
   * it ends would count as interrupted.
   */
  async #waitUntilFilled(tag: string, queue: string): Promise<void> {
    const held = (): number => this.deliveries.all().filter(({ raw }) => raw.fields.consumerTag === tag).length
    for (const deadline = performance.now() + fillWaitMsMax; performance.now() < deadline; await pause(fillPollMs)) {
      if (held() >= this.#prefetch) return
      const { ready } = await queueStateOf(this.channel, this.host.options, queue)
      if (ready === 0) return
    }
  }

  /** A consumer keeps its prefetch, so another prefetch takes other consumers. */
  async #setPrefetch(prefetch: number): Promise<void> {
    const { options, name } = this.host
    this.#prefetch = prefetch
    this.#firstPrefetch ||= prefetch
    const before = this.#tags
    const tags = new Map(keylessPartitions.map((partition) => [randomUUID(), partition]))
    this.#tags = [...tags.keys()]
    // In one go: the channel makes these calls in order, also when nobody waits for them any more.
    await Promise.all([
      ...[...tags].map(([tag, partition]) => this.consume(tag, partitionQueueName(name, this.group, partition), partition, prefetch)),
      ...before.map((tag) => brokerCall(options, 'ending a consumer', this.channel.cancel(tag))),
    ])
  }
}
