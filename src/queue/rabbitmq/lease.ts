/**
 * A lease on one partition: a consumer of its message queue, on a channel of its
 * own. An ordered partition has a token beside it (`token.ts`), which lets one
 * holder in at a time. The shared one lets in whoever asks, and consumes the
 * queues of all messages without a key.
 *
 * The messages of the channel are numbered from 1 by the broker (delivery tag);
 * a position is that number after the base of the lease. What is delivered and
 * not acknowledged stays here, bounded by the prefetch.
 *
 * States: live → over (released, lost with its connection, or its queue deleted).
 */
import type { Channel, ConsumeMessage } from 'amqplib'
import { checkWhole } from '../../std/bounds.ts'
import {
  type DeathReason,
  type LeaseOptions,
  type Place,
  type QueueLease,
  type QueueMessage,
  queueLeaseLost,
  type TakeOptions,
  type Tried,
  type Tries,
} from '../contract.ts'
import { pause } from '../../std/backoff.ts'
import { late, within } from '../../std/within.ts'
import { type Partitioning, withoutKey } from '../partition.ts'
import { stateOf } from './browse.ts'
import { acknowledge, answered, closeChannel, openChannel, settled } from './calls.ts'
import { channelError, queueClosed } from './errors.ts'
import { type Delivered, Deliveries } from './deliveries.ts'
import type { Outgoing } from './publisher.ts'
import type { LeaseToken, TokenHost } from './token.ts'
import { againName, messagesName } from './topology.ts'
import { delayed } from './waiting.ts'
import { attemptsHeader, crashesHeader, idOf, messageFrom, placeFor, propertiesAgain } from './wire.ts'

/** Acknowledgements that the broker passes on at once, at least, and how long it may hold back others, about, in milliseconds. */
const passedOnMin = 30
const settleMs = 250
/** How long a lease that is given back waits for the broker, in milliseconds. */
const finishMsMax = 5_000

/** How long a lease that is given back waits for what is on its way to it, in milliseconds, and how often it looks. */
const filledMsMax = 1_000
const filledLookMs = 5

/** The topic, as a lease sees it. */
export interface LeaseHost extends TokenHost, Partitioning {
  readonly name: string
  isPausedHere(group: string): boolean
  /** Sends messages on; rejects unless all of them are kept. */
  keep(messages: readonly Outgoing[]): Promise<void>
  bury(lease: QueueLease, message: QueueMessage, reason: DeathReason, raw: ConsumeMessage | null): Promise<void>
  ended(lease: RabbitLease): void
}

export class RabbitLease implements QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  readonly #host: LeaseHost
  readonly #token: LeaseToken | null
  readonly #base: number
  /** The last position handed out. */
  #last: number
  readonly #lost = new AbortController()
  readonly #waiting = new Set<() => void>()
  readonly #deliveries: Deliveries
  /** Of each queue of messages without a key, and its consumers. */
  #prefetch = 0
  #tags: readonly string[] = []
  /** Of the queue of those that died with their process. */
  #againTag: string | null = null
  #channel: Channel | null = null
  /** Acknowledgements that the queue may not have yet: the broker passes on some thirty, and the others when those are on disk. */
  #unsettled = 0
  #ending: Promise<void> | null = null
  #over = false

  private constructor(host: LeaseHost, { group, partition }: LeaseOptions, token: LeaseToken | null) {
    this.group = group
    this.partition = partition
    this.epoch = token?.epoch ?? Date.now() * 1_000
    this.#base = token?.base ?? this.epoch
    this.#last = this.#base
    this.#host = host
    this.#token = token
    this.#deliveries = new Deliveries(token === null ? withoutKey : [partition])
  }

  /** Begins to consume; an ordered partition under a token that was granted. */
  static async open(host: LeaseHost, asked: LeaseOptions, token: LeaseToken | null): Promise<RabbitLease> {
    const lease = new RabbitLease(host, asked, token)
    token?.onLost(() => lease.lose())
    const { options, consuming, name } = host
    const channel = await openChannel(consuming, options)
    lease.#channel = channel
    channel.on('close', () => lease.lose())
    // Of messages without a key only those are consumed that were asked for.
    if (token === null) lease.#againTag = await lease.#consume(againName(name, asked.group), null, 1)
    else await lease.#consume(messagesName(name, asked.group, asked.partition), asked.partition, options.prefetch)
    if (token?.isLost === true) lease.lose()
    return lease
  }

  get lost(): AbortSignal {
    return this.#lost.signal
  }

  /** Messages of a partition that were delivered and not acknowledged. */
  heldOf(partition: number): number {
    return this.#deliveries.all(partition).length
  }

  /** The first messages of a partition that are not acknowledged. */
  peek(partition: number, limit: number): QueueMessage[] {
    const held = this.#deliveries.all(partition)
    return held.slice(0, limit).map((each) => this.#read(each))
  }

  async take({ messagesMax, bytesMax, waitMs, signal }: TakeOptions): Promise<QueueMessage[]> {
    checkWhole('messagesMax', messagesMax, 1, 1_000_000)
    const deadline = performance.now() + waitMs
    for (;;) {
      this.#check()
      if (signal?.aborted === true) return []
      if (this.#token === null) await this.#widen(messagesMax)
      const next = this.#host.isPausedHere(this.group) ? Number.POSITIVE_INFINITY : this.#deliveries.take(messagesMax, bytesMax)
      if (typeof next !== 'number') return next.map((delivered) => this.#read(delivered))
      const leftMs = deadline - performance.now()
      if (leftMs <= 0 && next === Number.POSITIVE_INFINITY) return []
      await this.#woken(Math.min(next, Math.max(leftMs, 0)), signal)
    }
  }

  async acknowledge(done: readonly Place[] | number): Promise<void> {
    this.#check()
    const gone: ConsumeMessage[] = []
    for (const { position } of typeof done === 'number' ? this.#deliveries.upTo(done) : done) {
      const held = this.#deliveries.get(position)
      if (held === undefined) continue
      this.#deliveries.remove(held, this.#token === null ? this.#prefetch : Number.POSITIVE_INFINITY)
      if (this.#token?.hasTries === true) this.#token.forget(idOf(held.raw) ?? '')
      gone.push(held.raw)
    }
    const channel = this.#channel
    if (channel === null || gone.length === 0) return
    const { options } = this.#host
    try {
      this.#unsettled += acknowledge(channel, gone, this.#deliveries.first - this.#base)
      // AMQP does not answer acknowledgements. The broker takes the calls of a
      // channel in order, so its answer to this one proves that it had ours.
      await answered(options, 'acknowledging', channel.prefetch(options.prefetch))
    } catch (error) {
      this.#check()
      // Not known: whoever consumes next, perhaps we, begins where the broker says.
      this.lose()
      throw channelError(options.target, 'acknowledging', error)
    }
  }

  async record(tried: readonly Tried[]): Promise<boolean> {
    this.#check()
    if (this.#token === null) {
      await Promise.all(tried.map(({ message, ...tries }) => this.putBack(message, tries, 0)))
      return false
    }
    await this.#token.note(tried.map(({ message, attempts, crashes }) => [message.id, { attempts, crashes }]))
    return true
  }

  /** A copy goes back, with its tries; then the message is done. */
  async putBack(message: QueueMessage, { attempts, crashes }: Tries, delayMs: number): Promise<void> {
    this.#check()
    const raw = this.#deliveries.get(message.position)?.raw
    if (raw === undefined) return
    const { name } = this.#host
    const queue = crashes > 1 ? againName(name, this.group) : messagesName(name, this.group, message.partition)
    const properties = propertiesAgain(raw, { [attemptsHeader]: String(attempts), [crashesHeader]: String(crashes) })
    await this.#host.keep([
      delayMs > 0
        ? delayed(name, raw.content, properties, Date.now() + delayMs, queue)
        : { exchange: '', routingKey: queue, content: raw.content, properties },
    ])
    await this.acknowledge([message])
  }

  async bury(message: QueueMessage, reason: DeathReason): Promise<void> {
    this.#check()
    const raw = this.#deliveries.get(message.position)?.raw
    if (raw === undefined) return
    const isPlain = message.malformed === null && message.redriven === 0
    await this.#host.bury(this, message, reason, isPlain ? null : raw)
    await this.acknowledge([message])
  }

  /** A lease without its connection is gone; one with it lasts. */
  async extend(): Promise<boolean> {
    return !this.#over
  }

  async release(): Promise<void> {
    if (this.#over) return
    // The broker gives to another consumer what it did not hear of.
    await this.#finish().catch(() => {})
    this.lose(true)
    await this.#ending
  }

  async #finish(): Promise<void> {
    if (this.#token === null) {
      if ((await within(this.#stopConsuming(), finishMsMax)) !== late) await this.#giveBack()
    } else if (this.#unsettled > 0) {
      const queue = messagesName(this.#host.name, this.group, this.partition)
      await within(settled(this.#channel as Channel, this.#host.options, queue), finishMsMax)
    }
  }

  /** Acknowledges all that was delivered, taken or not. Answers how many had not been. */
  async giveUp(): Promise<number> {
    const count = this.#deliveries.all().length
    this.#deliveries.forgetNext()
    if (count > 0) await this.acknowledge(Number.MAX_SAFE_INTEGER)
    return count
  }

  /** A waiting take looks again. */
  wake(): void {
    for (const wake of this.#waiting) wake()
  }

  lose(isReleased = false): void {
    if (this.#over) return
    this.#over = true
    this.#lost.abort(queueLeaseLost(this.#host.name, this.group, this.partition))
    this.wake()
    this.#host.ended(this)
    this.#ending = this.#end(isReleased)
  }

  /** The messages first: who gets the token finds them in their queue. */
  async #end(isReleased: boolean): Promise<void> {
    if (this.#channel !== null) await closeChannel(this.#host.options, this.#channel)
    if (isReleased) await this.#token?.release(this.#last)
    else await this.#token?.close()
  }

  /**
   * Resolves when a consumer has all that it can have. What the broker sends it while
   * it ends would count as interrupted.
   */
  async #filled(tag: string, queue: string): Promise<void> {
    const held = (): number => this.#deliveries.all().filter(({ raw }) => raw.fields.consumerTag === tag).length
    for (const deadline = performance.now() + filledMsMax; performance.now() < deadline; await pause(filledLookMs)) {
      if (held() >= this.#prefetch) return
      const { ready } = await stateOf(this.#channel as Channel, this.#host.options, queue)
      if (ready === 0) return
    }
  }

  /** Ends the consumers of messages without a key. When they are gone, the queues have what was acknowledged until then. */
  async #stopConsuming(): Promise<void> {
    const { options, name } = this.#host
    const channel = this.#channel as Channel
    await Promise.all(this.#tags.map((tag, index) => this.#filled(tag, messagesName(name, this.group, withoutKey[index] as number))))
    for (const tag of [...this.#tags, this.#againTag]) if (tag !== null) await answered(options, 'ending a consumer', channel.cancel(tag))
    await answered(options, 'acknowledging', channel.prefetch(1))
    this.#unsettled = 0
  }

  /** What was not begun goes back as new: else it would count as interrupted. No bound of ours comes between the copies and the acknowledgement, or both would be there. */
  async #giveBack(): Promise<void> {
    const { name } = this.#host
    const fresh = this.#deliveries.all().filter(({ raw }) => !raw.fields.redelivered)
    if (fresh.length === 0) return
    await this.#host.keep(
      fresh.map(({ raw, partition }) => ({
        exchange: '',
        routingKey: messagesName(name, this.group, partition),
        content: raw.content,
        properties: propertiesAgain(raw, {}),
      })),
    )
    await this.acknowledge(fresh)
    // One by one, since others are between them: no consumer is left whose end could tell that the broker has all.
    if (this.#unsettled > passedOnMin) await pause(settleMs)
  }

  /**
   * Lets the broker deliver as many messages of each queue without keys as are
   * asked for at once: what is here no other consumer can have. A consumer keeps
   * its prefetch, so a larger one takes another consumer.
   */
  async #widen(messagesMax: number): Promise<void> {
    const { options, name } = this.#host
    const wanted = Math.min(messagesMax, options.prefetch)
    if (wanted <= this.#prefetch) return
    this.#prefetch = Math.min(Math.max(wanted, this.#prefetch * 2), options.prefetch)
    const before = this.#tags
    this.#tags = await Promise.all(
      withoutKey.map((partition) => this.#consume(messagesName(name, this.group, partition), partition, this.#prefetch)),
    )
    const channel = this.#channel as Channel
    for (const tag of before) await answered(options, 'ending a consumer', channel.cancel(tag))
  }

  /** Without a partition, each message says where it belongs. */
  async #consume(queue: string, partition: number | null, prefetch: number): Promise<string> {
    const { options } = this.#host
    const channel = this.#channel as Channel
    // In one go: an acknowledgement sets the prefetch, too.
    const [, { consumerTag }] = await answered(
      options,
      `consuming '${queue}'`,
      Promise.all([
        channel.prefetch(prefetch),
        channel.consume(queue, (raw) => (raw === null ? this.lose() : this.#deliver(raw, partition ?? placeFor(raw, this.#host)))),
      ]),
    )
    return consumerTag
  }

  #deliver(raw: ConsumeMessage, partition: number): void {
    if (this.#over) return
    const position = this.#positionOf(raw)
    // Cannot be, by the size of a block; but a position must never be given twice.
    if (this.#token !== null && position > this.#token.reserved) return this.lose()
    this.#last = position
    this.#deliveries.add({ position, partition, raw })
    this.wake()
  }

  #read({ position, partition, raw }: Delivered): QueueMessage {
    const message = messageFrom(raw, partition, this.#host, position)
    const token = this.#token
    return token === null ? message : { ...message, ...token.triesOf(message.id), interrupted: message.interrupted && token.previousDied }
  }

  #positionOf(raw: ConsumeMessage): number {
    return this.#base + raw.fields.deliveryTag
  }

  #check(): void {
    if (!this.#over) return
    throw this.#host.consuming.isClosed ? queueClosed() : queueLeaseLost(this.#host.name, this.group, this.partition)
  }

  #woken(leftMs: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve) => {
      const done = (): void => {
        clearTimeout(timer)
        this.#waiting.delete(done)
        signal?.removeEventListener('abort', done)
        resolve()
      }
      const timer = setTimeout(done, leftMs)
      this.#waiting.add(done)
      signal?.addEventListener('abort', done)
    })
  }
}
