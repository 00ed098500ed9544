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
import { randomUUID } from 'node:crypto'
import type { Channel, ConsumeMessage } from 'amqplib'
import { checkWhole } from '../../std/bounds.ts'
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
} from '../contract.ts'
import { pause } from '../../std/backoff.ts'
import { detach } from '../../std/detach.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { Wakeup } from '../../std/wakeup.ts'
import { late, within } from '../../std/within.ts'
import { type Partitioning, withoutKey } from '../partition.ts'
import { stateOf } from './browse.ts'
import { acknowledge, answered, closeChannel, openChannel, settled } from './calls.ts'
import { channelError } from './errors.ts'
import { type Delivered, Deliveries } from './deliveries.ts'
import type { Outgoing } from './publisher.ts'
import type { LeaseToken, TokenHost } from './token.ts'
import { againName, messagesName } from './topology.ts'
import { delayed } from './waiting.ts'
import { attemptsHeader, crashesHeader, headerNumber, idOf, messageFrom, placeFor, propertiesAgain, redrivenHeader } from './wire.ts'

/** Acknowledgements that the broker passes on at once, at least, and how long it may hold back others, about, in milliseconds. */
const passedOnMin = 30
const settleMs = 250
/** How long a lease that is given back waits for the broker, in milliseconds. */
const finishMsMax = 5_000

/** How long a lease that is given back waits for what is on its way to it, in milliseconds, and how often it looks. */
const filledMsMax = 1_000
const filledLookMs = 5

/** Names the consumer that a lease begins with: of its partition, or of the messages that died with their process. */
const firstTag = 'headrace'

/** Under which name a token has the tries of a message. Those from before a redrive stay on record when their holder is killed. */
const triedName = ({ id, redriven }: Pick<QueueMessage, 'id' | 'redriven'>): string => (redriven === 0 ? id : `${id} ${redriven}`)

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
  readonly #channel: Channel
  readonly #life = new Lifetime(() => this.#refusal())
  readonly #wakeup = new Wakeup()
  readonly #deliveries: Deliveries
  /** Of each queue of messages without a key, and its consumers. They are named here: the broker has one whose answer came too late all the same. */
  #prefetch = 0
  #tags: readonly string[] = []
  /** Acknowledgements that the queue may not have yet: the broker passes on some thirty, and the others when those are on disk. */
  #unsettled = 0
  #releasing: Promise<void> | null = null

  private constructor(host: LeaseHost, { group, partition }: LeaseOptions, token: LeaseToken | null, channel: Channel) {
    this.group = group
    this.partition = partition
    this.epoch = token?.epoch ?? Date.now() * 1_000
    this.#base = token?.base ?? this.epoch
    this.#last = this.#base
    this.#host = host
    this.#token = token
    this.#deliveries = new Deliveries(token === null ? withoutKey : [partition])
    this.#channel = channel
    channel.on('close', () => this.lose())
    token?.onLost(() => this.lose())
  }

  /** Begins to consume; an ordered partition under a token that was granted. */
  static async open(host: LeaseHost, asked: LeaseOptions, token: LeaseToken | null): Promise<RabbitLease> {
    const { options, consuming, name } = host
    const lease = new RabbitLease(host, asked, token, await openChannel(consuming, options))
    try {
      // Of messages without a key only those are consumed that were asked for.
      if (token === null) await lease.#consume(firstTag, againName(name, asked.group), null, 1)
      else await lease.#consume(firstTag, messagesName(name, asked.group, asked.partition), asked.partition, options.prefetch)
    } catch (error) {
      // The broker may have the consumer all the same: it would count as one of the group, or keep the partition from the next.
      await lease.#end(false)
      throw error
    }
    return lease
  }

  get lost(): AbortSignal {
    return this.#life.signal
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
      this.#life.check()
      if (signal?.aborted === true) return []
      if (this.#token === null && Math.min(messagesMax, this.#host.options.prefetch) > this.#prefetch) {
        await this.#widen(messagesMax)
        continue
      }
      const next = this.#host.isPausedHere(this.group) ? Number.POSITIVE_INFINITY : this.#deliveries.take(messagesMax, bytesMax)
      if (typeof next !== 'number') return next.map((delivered) => this.#read(delivered))
      const leftMs = deadline - performance.now()
      if (leftMs <= 0 && next === Number.POSITIVE_INFINITY) return []
      await this.#wakeup.wait({ ms: Math.min(next, Math.max(leftMs, 0)), signal })
    }
  }

  async acknowledge(done: readonly MessagePosition[] | number): Promise<void> {
    this.#life.check()
    const gone: ConsumeMessage[] = []
    for (const { position } of typeof done === 'number' ? this.#deliveries.upTo(done) : done) {
      const held = this.#deliveries.get(position)
      if (held === undefined) continue
      this.#deliveries.remove(held, this.#token === null ? this.#prefetch : Number.POSITIVE_INFINITY)
      if (this.#token?.hasTries === true)
        this.#token.forget(triedName({ id: idOf(held.raw) ?? '', redriven: headerNumber(held.raw, redrivenHeader) ?? 0 }))
      gone.push(held.raw)
    }
    const channel = this.#channel
    if (gone.length === 0) return
    const { options } = this.#host
    try {
      this.#unsettled += acknowledge(channel, gone, this.#deliveries.first - this.#base)
      // AMQP does not answer acknowledgements. The broker takes the calls of a
      // channel in order, so its answer to this one proves that it had ours.
      await answered(options, 'acknowledging', channel.prefetch(options.prefetch))
    } catch (error) {
      this.#life.check()
      // Not known: whoever consumes next, perhaps we, begins where the broker says.
      this.lose()
      throw channelError(options.target, 'acknowledging', error)
    }
  }

  async record(tried: readonly Tried[]): Promise<boolean> {
    this.#life.check()
    if (this.#token === null) {
      await Promise.all(tried.map(({ message, ...tries }) => this.putBack(message, tries, 0)))
      return false
    }
    await this.#token.note(tried.map(({ message, attempts, crashes }) => [triedName(message), { attempts, crashes }]))
    return true
  }

  /** A copy goes back, with its tries; then the message is done. */
  async putBack(message: QueueMessage, { attempts, crashes }: Tries, delayMs: number): Promise<void> {
    this.#life.check()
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
    this.#life.check()
    const raw = this.#deliveries.get(message.position)?.raw
    if (raw === undefined) return
    const isPlain = message.malformed === null && message.redriven === 0
    await this.#host.bury(this, message, reason, isPlain ? null : raw)
    await this.acknowledge([message])
  }

  /** A lease without its connection is gone; one with it lasts. */
  async extend(): Promise<boolean> {
    return !this.#life.isOver
  }

  /** Once, however often it is called: what goes back goes as a copy. */
  release(): Promise<void> {
    this.#releasing ??= this.#release()
    return this.#releasing
  }

  async #release(): Promise<void> {
    // The broker gives to another consumer what it did not hear of.
    if (!this.#life.isOver) await this.#finish().catch(() => {})
    await this.#end(true)
  }

  async #finish(): Promise<void> {
    if (this.#token === null) {
      if ((await within(this.#stopConsuming(), finishMsMax)) !== late) await this.#giveBack()
    } else if (this.#unsettled > 0) {
      const queue = messagesName(this.#host.name, this.group, this.partition)
      await within(settled(this.#channel, this.#host.options, queue), finishMsMax)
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
    this.#wakeup.wake()
  }

  lose(): void {
    detach(this.#end(false))
  }

  #end(isReleased: boolean): Promise<void> {
    return this.#life.close(async () => {
      this.wake()
      this.#host.ended(this)
      // The messages first: who gets the token finds them in their queue.
      await closeChannel(this.#host.options, this.#channel)
      await (isReleased ? this.#token?.release(this.#last) : this.#token?.close())
    })
  }

  /**
   * Resolves when a consumer has all that it can have. What the broker sends it while
   * it ends would count as interrupted.
   */
  async #filled(tag: string, queue: string): Promise<void> {
    const held = (): number => this.#deliveries.all().filter(({ raw }) => raw.fields.consumerTag === tag).length
    for (const deadline = performance.now() + filledMsMax; performance.now() < deadline; await pause(filledLookMs)) {
      if (held() >= this.#prefetch) return
      const { ready } = await stateOf(this.#channel, this.#host.options, queue)
      if (ready === 0) return
    }
  }

  /** Ends the consumers of messages without a key. When they are gone, the queues have what was acknowledged until then. */
  async #stopConsuming(): Promise<void> {
    const { options, name } = this.#host
    const channel = this.#channel
    await Promise.all(this.#tags.map((tag, index) => this.#filled(tag, messagesName(name, this.group, withoutKey[index] as number))))
    for (const tag of [...this.#tags, firstTag]) await answered(options, 'ending a consumer', channel.cancel(tag))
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
    this.#prefetch = Math.min(Math.max(messagesMax, this.#prefetch * 2), options.prefetch)
    const before = this.#tags
    const tags = new Map(withoutKey.map((partition) => [randomUUID(), partition]))
    this.#tags = [...tags.keys()]
    // In one go: the channel makes these calls in order, also when nobody waits for them any more.
    await Promise.all([
      ...[...tags].map(([tag, partition]) => this.#consume(tag, messagesName(name, this.group, partition), partition, this.#prefetch)),
      ...before.map((tag) => answered(options, 'ending a consumer', this.#channel.cancel(tag))),
    ])
  }

  /** Without a partition, each message says where it belongs. */
  async #consume(consumerTag: string, queue: string, partition: number | null, prefetch: number): Promise<void> {
    const deliver = (raw: ConsumeMessage | null): void =>
      raw === null ? this.lose() : this.#deliver(raw, partition ?? placeFor(raw, this.#host))
    // In one go: an acknowledgement sets the prefetch, too.
    const calls = [this.#channel.prefetch(prefetch), this.#channel.consume(queue, deliver, { consumerTag })]
    await answered(this.#host.options, `consuming '${queue}'`, Promise.all(calls))
  }

  #deliver(raw: ConsumeMessage, partition: number): void {
    if (this.#life.isOver) return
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
    return token === null
      ? message
      : { ...message, ...token.triesOf(triedName(message)), interrupted: message.interrupted && token.previousDied }
  }

  #positionOf(raw: ConsumeMessage): number {
    return this.#base + raw.fields.deliveryTag
  }

  #refusal(): Error {
    return this.#host.consuming.isClosed ? queueClosed() : queueLeaseLost(this.#host.name, this.group, this.partition)
  }
}
