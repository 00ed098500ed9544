/**
 * A lease of the messages without a key. Whoever asks gets one, and consumes the queues
 * of all priorities.
 *
 * What is here no other consumer can have, and its consumer timeout runs. So the prefetch
 * is what is asked for at once. A message that has waited here for long all the same goes
 * back as a copy, and the prefetch to what it was at first: a handler has most of the
 * timeout for itself.
 */
import { randomUUID } from 'node:crypto'
import { pause } from '../../std/backoff.ts'
import { late, within } from '../../std/within.ts'
import type { LeaseOptions, Tried } from '../contract.ts'
import { withoutKey } from '../partition.ts'
import { answered, openChannel, stateOf } from './calls.ts'
import type { Delivered } from './deliveries.ts'
import { finishMsMax, firstTag, type LeaseHost, RabbitLease, type Returning } from './lease.ts'
import { againName, messagesName } from './topology.ts'
import { attemptsHeader, crashesHeader, headerNumber } from './wire.ts'

/** The share of the consumer timeout that a message may wait for its handler. */
const waitShareMax = 1 / 6

/** Acknowledgements that the broker passes on at once, at least, and how long it may hold back others, about, in milliseconds. */
const passedOnMin = 30
const settleMs = 250

/** How long a lease that is given back waits for what is on its way to it, in milliseconds, and how often it looks. */
const filledMsMax = 1_000
const filledLookMs = 5

export class SharedLease extends RabbitLease {
  /** Of each queue, and its consumers. They are named here: the broker has one whose answer came too late all the same. */
  #prefetch = 0
  #tags: readonly string[] = []
  #firstPrefetch = 0
  #overdue = 0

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

  protected remove(held: Delivered): void {
    this.deliveries.remove(held, this.#prefetch)
  }

  protected override widen(messagesMax: number): Promise<void> | null {
    const { prefetch } = this.host.options
    if (Math.min(messagesMax, prefetch) <= this.#prefetch) return null
    return this.#setPrefetch(Math.min(Math.max(messagesMax, this.#prefetch * 2), prefetch))
  }

  protected async refresh(): Promise<void> {
    const { options, publisher } = this.host
    const before = performance.now() - options.consumerTimeoutMs * waitShareMax
    const overdue = this.deliveries.all().findLast(({ at }) => at < before)?.position ?? 0
    // What is sent into an alarm arrives when that is over, beside the messages themselves.
    this.#overdue = overdue > 0 && (await this.life.during(publisher.alarm())) === null ? overdue : 0
    const waiting = this.deliveries.withdraw(this.#overdue)
    if (waiting.length === 0) return
    try {
      if (this.#prefetch > this.#firstPrefetch) await this.life.during(this.#setPrefetch(this.#firstPrefetch))
      await this.sendBack(waiting.map(returning), 0)
    } catch {
      for (const held of waiting.reverse()) this.deliveries.offerAgain(held)
      this.wake()
    }
  }

  /** What was not begun goes back as new: else it would count as interrupted. */
  protected async finish(): Promise<void> {
    if ((await within(this.#stopConsuming(), finishMsMax)) === late) return
    const fresh = this.deliveries.all().filter(({ raw }) => !raw.fields.redelivered)
    await this.sendBack(fresh.map(returning), 0)
    // One by one, since others are between them: no consumer is left whose end could tell that the broker has all.
    if (this.unsettled > passedOnMin) await pause(settleMs)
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

/** A copy does not show that the message came `redelivered`: that try goes on record. */
function returning(held: Delivered): Returning {
  const count = (header: string): number => (headerNumber(held.raw, header) ?? 0) + (held.raw.fields.redelivered ? 1 : 0)
  return { held, attempts: count(attemptsHeader), crashes: count(crashesHeader) }
}
