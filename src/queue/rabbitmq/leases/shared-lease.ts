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
import { late, within } from '../../../std/async/timeout.ts'
import type { LeaseOptions, QueueMessage, Tried, Tries } from '../../contract.ts'
import { withoutKey } from '../../partition.ts'
import { answered, openChannel, stateOf } from '../channel-calls.ts'
import type { Delivered } from './deliveries.ts'
import { finishMsMax, firstTag, type LeaseHost, RabbitLease } from './lease.ts'
import { checkKept } from '../publishing/publisher.ts'
import { copyOf, headersOf, type Returning, returning, returningAfter } from './requeue.ts'
import { againName, messagesName } from '../topology.ts'
import { workOf } from '../message-format.ts'

/** The share of the consumer timeout that a message may wait for its handler. */
const waitShareMax = 1 / 6
/** The same for one that rests. A policy may limit how often it is requeued. */
const restShareMax = 2 / 3

/** Acknowledgements that the broker passes on at once, at least, and how long it may hold back others, about, in milliseconds. */
const passedOnMin = 30
const settleMs = 250

/** How long a lease that is given back waits for what is on its way to it, in milliseconds, and how often it looks. */
const filledMsMax = 1_000
const filledLookMs = 5

/** Requeued messages that are remembered. One that is not, or goes to another consumer, comes as interrupted. */
const requeuedMax = 20_000

/** Whether a message that stays here is not about to be taken again. */
const restsOn = ({ held, dueAt }: Returning): boolean => held.raw.fields.redelivered || dueAt > Date.now()

export class SharedLease extends RabbitLease {
  /** Of each queue, and its consumers. They are named here: the broker has one whose answer came too late all the same. */
  #prefetch = 0
  #tags: readonly string[] = []
  #firstPrefetch = 0
  #overdue = 0
  /** With what ends the timer of each. */
  readonly #resting = new Map<Returning, (() => void) | null>()
  /** By id and job. */
  readonly #requeued = new Map<string, Omit<Returning, 'held'> & { readonly isInterrupted: boolean }>()

  /** Of the queues of the priorities it consumes only when it is asked for messages. */
  static async open(host: LeaseHost, asked: LeaseOptions): Promise<SharedLease> {
    const channel = await openChannel(host.consuming, host.options)
    const epoch = Date.now() * 1_000
    return new SharedLease(host, asked, channel, epoch, epoch).begin(againName(host.name, asked.group), null, 1)
  }

  get overdue(): number {
    return this.#overdue
  }

  async record(tried: readonly Tried[]): Promise<boolean> {
    this.life.check()
    await Promise.all(tried.map(({ message, ...tries }) => this.putBack(message, tries, 0)))
    return false
  }

  async putBack({ position }: QueueMessage, tries: Tries, delayMs: number): Promise<void> {
    this.life.check()
    const held = this.deliveries.get(position)
    if (held !== undefined) await this.#sendBack([returningAfter(held, tries, delayMs)])
  }

  protected remove(held: Delivered): void {
    this.deliveries.remove(held, this.#prefetch)
  }

  protected override widen(messagesMax: number): Promise<void> | null {
    const { prefetch } = this.host.options
    let wanted = Math.max(messagesMax, this.#firstPrefetch)
    for (const message of this.#resting.keys()) if (restsOn(message)) wanted += 1
    if (Math.min(wanted, prefetch) <= this.#prefetch) return null
    return this.#setPrefetch(Math.min(Math.max(wanted, this.#prefetch * 2), prefetch))
  }

  protected override deliver(raw: ConsumeMessage, partition: number): void {
    const id = this.#requeued.size > 0 && raw.fields.redelivered ? workOf(raw) : null
    const known = id === null ? undefined : this.#requeued.get(id)
    super.deliver(raw, partition)
    if (id === null || known === undefined) return
    this.#requeued.delete(id)
    raw.fields.redelivered = known.isInterrupted
    for (const held of this.deliveries.withdraw(this.last, this.last)) this.#keepHere({ ...known, held })
  }

  protected async refresh(): Promise<void> {
    const overdue = this.deliveries.all().findLast((held) => this.#isOverdue(held))?.position ?? 0
    // The broker tells of an alarm only who publishes.
    if (overdue > 0) await this.life.during(this.host.publisher.alarm())
    this.#overdue = overdue
    const waiting = this.deliveries.withdraw(overdue).map(returning)
    const returned = [...waiting, ...this.#resting.keys()]
    const isTooWide = waiting.length > 0 && this.#resting.size === 0 && this.#prefetch > this.#firstPrefetch
    this.#endRests()
    try {
      if (isTooWide) await this.life.during(this.#setPrefetch(this.#firstPrefetch))
      await this.#sendBack(returned)
    } catch {
      for (const message of returned) this.#keepHere(message)
    }
  }

  /** What was not begun goes back as new: else it would count as interrupted. */
  protected async finish(): Promise<void> {
    if ((await within(this.#stopConsuming(), finishMsMax)) === late) return
    const resting = new Map([...this.#resting.keys()].map((message) => [message.held, message]))
    this.#endRests()
    const fresh = this.deliveries.all().filter(({ raw }) => !raw.fields.redelivered)
    await this.#sendBack(fresh.map((held) => resting.get(held) ?? returning(held)))
    // One by one, since others are between them: no consumer is left whose end could tell that the broker has all.
    if (this.unsettled > passedOnMin) await pause(settleMs)
  }

  #isOverdue({ at }: Delivered, share = waitShareMax): boolean {
    return performance.now() - at > this.host.options.consumerTimeoutMs * share
  }

  /** What its own queue refuses goes to `again`, which no publisher fills. */
  async #sendBack(messages: readonly Returning[]): Promise<void> {
    const { name } = this.host
    const again = againName(name, this.group)
    const refused = await this.#copy(messages, ({ held, crashes }) =>
      crashes > 1 ? again : messagesName(name, this.group, held.partition),
    )
    await this.#copy(
      refused.filter(({ dueAt }) => dueAt === 0),
      () => again,
    )
    for (const message of refused) this.#keepHere(message)
  }

  /** Answers those that were not taken. No bound of ours comes between the copies and the acknowledgement, or both would be there. */
  async #copy(asked: readonly Returning[], queueOf: (message: Returning) => string): Promise<Returning[]> {
    const { name, publisher } = this.host
    // Others were purged, or went back with the channel.
    const messages = asked.filter(({ held }) => this.#holds(held))
    // What is sent into an alarm arrives when that is over, beside the messages themselves.
    if (messages.length === 0 || publisher.isBlocked) return messages
    const copies = messages.map((message) => copyOf(name, message, queueOf(message)))
    const answers = await publisher.send(copies)
    await this.acknowledge(messages.flatMap(({ held }, index) => (answers[index] === 'confirmed' ? held : [])))
    if (answers.includes('returned')) checkKept(copies, answers)
    return messages.filter((_, index) => answers[index] === 'refused')
  }

  #holds({ position }: Delivered): boolean {
    return !this.life.isOver && this.deliveries.get(position) !== undefined
  }

  #keepHere(message: Returning): void {
    const { held, dueAt } = message
    if (!this.#holds(held)) return
    const isInterrupted = held.raw.fields.redelivered
    if (this.#isOverdue(held, restShareMax)) return this.#requeue(message)
    this.#resting.set(message, isInterrupted ? null : this.life.after(Math.max(0, dueAt - Date.now()), 'idle', () => this.#offer(message)))
    // A take makes room beside it.
    if (restsOn(message)) this.wake()
  }

  #offer(message: Returning): void {
    const { held } = message
    this.#resting.delete(message)
    if (!this.#holds(held)) return
    if (this.#isOverdue(held)) return this.#requeue(message)
    held.raw.properties.headers = { ...held.raw.properties.headers, ...headersOf(message) }
    this.deliveries.offerAgain(held)
    this.wake()
  }

  #endRests(): void {
    for (const cancel of this.#resting.values()) cancel?.()
    this.#resting.clear()
  }

  #requeue({ held, ...known }: Returning): void {
    if (this.#requeued.size >= requeuedMax) this.#requeued.clear()
    this.#requeued.set(workOf(held.raw), { ...known, isInterrupted: held.raw.fields.redelivered })
    this.remove(held)
    try {
      this.channel.nack(held.raw)
    } catch {
      // The channel or its connection is closing.
      this.lose()
    }
  }

  /** When the consumers are gone, the queues have what was acknowledged until then. */
  async #stopConsuming(): Promise<void> {
    const { options, name } = this.host
    await this.life.settled()
    await Promise.all(this.#tags.map((tag, index) => this.#filled(tag, messagesName(name, this.group, withoutKey[index] as number))))
    for (const tag of [...this.#tags, firstTag]) await answered(options, 'ending a consumer', this.channel.cancel(tag))
    await answered(options, 'acknowledging', this.channel.prefetch(1))
    this.unsettled = 0
  }

  /**
   * Resolves when a consumer has all that it can have. What the broker sends it while
   * it ends would count as interrupted.
   */
  async #filled(tag: string, queue: string): Promise<void> {
    const held = (): number => this.deliveries.all().filter(({ raw }) => raw.fields.consumerTag === tag).length
    for (const deadline = performance.now() + filledMsMax; performance.now() < deadline; await pause(filledLookMs)) {
      if (held() >= this.#prefetch) return
      const { ready } = await stateOf(this.channel, this.host.options, queue)
      if (ready === 0) return
    }
  }

  /** A consumer keeps its prefetch, so another prefetch takes other consumers. */
  async #setPrefetch(prefetch: number): Promise<void> {
    const { options, name } = this.host
    this.#prefetch = prefetch
    this.#firstPrefetch ||= prefetch
    const before = this.#tags
    const tags = new Map(withoutKey.map((partition) => [randomUUID(), partition]))
    this.#tags = [...tags.keys()]
    // In one go: the channel makes these calls in order, also when nobody waits for them any more.
    await Promise.all([
      ...[...tags].map(([tag, partition]) => this.consume(tag, messagesName(name, this.group, partition), partition, prefetch)),
      ...before.map((tag) => answered(options, 'ending a consumer', this.channel.cancel(tag))),
    ])
  }
}
