/**
 * Implements the exclusive lease on an ordered partition, using a dedicated queue with a single active consumer. A
 * *token* represents one claim on the lease, and the lease itself once it is granted.
 *
 * To request the lease, a process consumes the queue and publishes a *claim* message to it. The broker delivers only to
 * the oldest live consumer, so there are two cases:
 *
 * - The process receives its own claim, which proves that it is the active consumer. It has then also received all
 *   earlier records, and the newest of them is the current lease record.
 * - Another process is the active consumer, and discards the claim. A holder keeps the lease until it releases the
 *   lease or its connection closes.
 *
 * The *lease record* stores the state that must outlive a holder:
 *
 * - The highest epoch.
 * - The positions that have been reserved, in blocks.
 * - The attempt counts of messages.
 * - Whether the lease is still held. From this flag, the next holder learns that the previous holder died.
 *
 * The holder leaves its record unacknowledged. The broker closes a consumer that holds a message for too long (30
 * minutes by default), so the holder periodically publishes a new record and acknowledges the old one.
 *
 * States: claiming → granted → lost. The caller must always close a token, even a lost token.
 */
import { randomBytes } from 'node:crypto'
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import type { Tries } from '../../contract.ts'
import { type Deferred, deferred } from '../../../../std/async/deferred.ts'
import { isRetryable } from '../../../../std/async/retry.ts'
import { Lifetime } from '../../../../std/async/lifetime.ts'
import { Coalescer } from '../../../../std/async/coalescer.ts'
import { withTimeout } from '../../../../std/async/timeout.ts'
import { brokerCall, closeChannel, openChannel, queueStateOf } from '../channel-calls.ts'
import type { RabbitConnection } from '../connection.ts'
import { channelError } from '../errors.ts'
import type { ResolvedOptions } from '../options.ts'
import type { Publisher } from '../publishing/publisher.ts'

export interface BrokerContext {
  readonly options: ResolvedOptions
  readonly consuming: RabbitConnection
  readonly publisher: Publisher
}

interface LeaseRecord {
  readonly kind: 'claim' | 'lease'
  readonly nonce: string
  readonly epoch: number
  /**
   * The highest position that may have been assigned to a message of the partition. It is 0 if this record is only a
   * request for the partition's lease (`kind` is 'claim').
   */
  readonly reserved: number
  readonly isHeld: boolean
  /** The numbers of attempts and crashes of each unfinished message, by message id. */
  readonly tries: Readonly<Record<string, readonly [number, number]>>
}

/**
 * A process requests a partition's lease by publishing a *claim* message and receiving it back. The first limit is how
 * long to wait for that message after the broker has confirmed it, in milliseconds. The second is the maximum number of
 * claim messages to send.
 */
const claimWaitMs = 200
const claimsMax = 6
/**
 * The number of message positions that a lease holder reserves each time that it stores its state (the lease record) in
 * the broker. This is more than the holder can deliver before it writes its next record.
 */
const positionsBlock = 2 ** 30
/**
 * The maximum age of the broker message that stores a lease's state. The message is then replaced. The age is limited
 * both by a fixed time in milliseconds and by a fraction of the broker's consumer timeout.
 */
const recordAgeMaxMs = 4 * 60_000
const recordAgeShare = 1 / 4

const newNonce = (): string => randomBytes(9).toString('base64url')

export class LeaseToken {
  readonly #host: BrokerContext
  readonly #queue: string
  readonly #awaitedEchoes = new Map<string, Deferred<boolean>>()
  readonly #attemptCounts = new Map<string, readonly [number, number]>()
  readonly #heldRecords = new Set<{ readonly record: LeaseRecord | null; readonly raw: ConsumeMessage; readonly at: number }>()
  readonly #channel: Channel
  readonly #lifetime = new Lifetime()
  #granted = false
  #epoch = 0
  #base = 0
  #reserved = 0
  #previousDied = false
  readonly #writes = new Coalescer(() => this.#write())
  /** The unique id (nonce) of the message that currently stores this lease's state in the broker. */
  #currentNonce = ''
  #isReleased = false
  #stopRenewing = (): void => {}

  private constructor(host: BrokerContext, queue: string, channel: Channel) {
    this.#host = host
    this.#queue = queue
    this.#channel = channel
    channel.on('close', () => this.#lifetime.end())
    this.#lifetime.onClose(() => {
      for (const echo of this.#awaitedEchoes.values()) echo.resolve(false)
    })
  }

  /** Requests the lease. Returns null if another consumer holds it. */
  static async claim(host: BrokerContext, queue: string): Promise<LeaseToken | null> {
    const token = new LeaseToken(host, queue, await openChannel(host.consuming, host.options))
    try {
      if (await token.#claim()) return token
      await token.close()
      return null
    } catch (error) {
      await token.close()
      throw channelError(host.options.target, `requesting the lease '${queue}'`, error)
    }
  }

  get epoch(): number {
    return this.#epoch
  }

  /** True if the previous holder stopped without releasing the lease. */
  get previousDied(): boolean {
    return this.#previousDied
  }

  /** This lease numbers the messages that it delivers, starting after this position. */
  get base(): number {
    return this.#base
  }

  /** The highest position that this lease may assign to a message. */
  get reserved(): number {
    return this.#reserved
  }

  /** Calls `listener` once when the lease that this token represents is lost, or immediately if it is already lost. */
  onLost(listener: () => void): void {
    this.#lifetime.onClose(listener)
  }

  get hasAttempts(): boolean {
    return this.#attemptCounts.size > 0
  }

  attemptCountsOf(id: string): Tries {
    const [attempts, crashes] = this.#attemptCounts.get(id) ?? [0, 0]
    return { attempts, crashes }
  }

  /**
   * Stores the attempt counts of messages, by message id, in the persisted state of the partition's lease. Resolves
   * when they are persisted, so that the next holder of the lease will see them.
   */
  async recordAttempts(entries: readonly (readonly [id: string, tries: Tries])[]): Promise<void> {
    for (const [id, { attempts, crashes }] of entries) this.#attemptCounts.set(id, [attempts, crashes])
    if (!(await this.#writes.run())) throw new HeadraceError('lease-lost', 'The lease has ended.')
  }

  /**
   * Resolves when the broker has proved that this process still holds the lease. The proof is normally a newly
   * published message that records the lease's state. During a memory or disk alarm of the broker, it is a response on
   * the AMQP channel that holds the lease.
   */
  async confirm(): Promise<void> {
    const { publisher, options } = this.#host
    if ((await publisher.probeAlarm()) === null) return this.recordAttempts([])
    await queueStateOf(this.#channel, options, this.#queue)
  }

  /** Deletes the attempt counts of a message that is finished. */
  clearAttempts(id: string): void {
    this.#attemptCounts.delete(id)
  }

  /**
   * Releases the partition's lease, and records for the next holder that this holder did not crash. `last` is the last
   * position that was assigned to a message. The next holder's positions start after it.
   */
  async release(last: number): Promise<void> {
    this.#stopRenewing()
    this.#reserved = last
    this.#isReleased = true
    if (!this.#lifetime.isClosed) await this.#writes.run().catch(() => false)
    await this.close()
  }

  /**
   * Closes the AMQP channel that holds or requests the partition's lease, which makes the lease available to the next
   * consumer that requests it.
   */
  close(): Promise<void> {
    this.#lifetime.end()
    return closeChannel(this.#host.options, this.#channel)
  }

  async #claim(): Promise<boolean> {
    const consuming = this.#channel.consume(this.#queue, (raw) => this.#onDelivery(raw))
    await brokerCall(this.#host.options, `consuming '${this.#queue}'`, consuming)
    // Repeat the message that requests the lease. The current lease holder receives and discards such messages, so only a message
    // that arrives after it has released the lease can succeed.
    for (let claims = 1; !(await this.#send({ kind: 'claim', epoch: 0, reserved: 0, isHeld: false, tries: {} }, claimWaitMs)); claims++)
      if (this.#lifetime.isClosed || claims >= claimsMax) return false
    const records = [...this.#heldRecords].flatMap(({ record }) => (record?.kind === 'lease' ? record : []))
    // Find the message that records the current lease by its epoch, not by order of arrival. A message that an earlier lease
    // holder published can arrive after the messages of the next holder.
    const newest = Math.max(...records.map(({ epoch }) => epoch))
    const last = records.findLast(({ epoch }) => epoch === newest)
    // Using the wall clock keeps the epoch increasing even if the RabbitMQ queue that stores the previous epoch has been deleted.
    this.#epoch = Math.max((last?.epoch ?? 0) + 1, Date.now() * 1_000)
    this.#base = last?.reserved ?? 0
    this.#previousDied = last?.isHeld === true
    for (const [id, attemptCounts] of Object.entries(last?.tries ?? {})) this.#attemptCounts.set(id, attemptCounts)
    this.#granted = true
    if (!(await this.#reserve())) return false
    const ageMs = Math.min(recordAgeMaxMs, this.#host.options.consumerTimeoutMs * recordAgeShare)
    this.#lifetime.every(ageMs, 'idle', () => this.#requeueOldRecords(ageMs * 1.5))
    this.#stopRenewing = this.#lifetime.every(ageMs, 'idle', () => this.#renew())
    return true
  }

  /**
   * Replaces the lease record (the message that stores the lease's state) before it gets too old. A broker that is low
   * on memory accepts no new record. The lease is then kept, because the broker needs its consumers to drain the
   * queues, and the replacement is retried at the next interval. The lease is lost if the broker confirms a new record
   * but does not deliver it back to this lease holder.
   */
  async #renew(): Promise<void> {
    if (!(await this.#reserve().catch(isRetryable))) this.#lifetime.end()
  }

  /**
   * Requeues the lease records (unacknowledged messages that store the lease's state) that could not be replaced by
   * newer records in time. The broker then redelivers them to this lease holder, which is the single active consumer.
   * This restarts the broker's consumer timeout without publishing anything.
   */
  #requeueOldRecords(ageMaxMs: number): void {
    for (const held of this.#heldRecords) {
      if (performance.now() - held.at < ageMaxMs) continue
      this.#heldRecords.delete(held)
      this.#ackOrNack('nack', held.raw)
    }
  }

  /** Reserves another block of position numbers for the partition's messages. Returns false if the lease is lost. */
  async #reserve(): Promise<boolean> {
    this.#reserved = Math.max(this.#reserved, this.#base) + positionsBlock
    if (!Number.isSafeInteger(this.#reserved))
      throw new HeadraceError('engine-failed', `The lease queue '${this.#queue}' has no positions left. Use a topic of another name.`)
    return this.#writes.run()
  }

  /**
   * Writes the current state of the lease. The state is stored as a message in a dedicated queue, and the new message
   * replaces the previous one. Returns false if the lease is lost.
   */
  async #write(): Promise<boolean> {
    const attemptCounts = Object.fromEntries(this.#attemptCounts)
    const record = { kind: 'lease', epoch: this.#epoch, reserved: this.#reserved, isHeld: !this.#isReleased, tries: attemptCounts } as const
    const nonce = newNonce()
    if (!(await this.#send(record, this.#host.options.timeoutMs, nonce))) return false
    this.#currentNonce = nonce
    for (const held of this.#heldRecords) {
      if (held.record?.nonce === nonce) continue
      this.#heldRecords.delete(held)
      this.#ackOrNack('ack', held.raw)
    }
    return !this.#lifetime.isClosed
  }

  /**
   * Publishes a control message (`LeaseRecord`) to the RabbitMQ queue that implements the lease, and waits until the
   * broker delivers it back to this consumer. Returns false if the message does not arrive in time, or if the lease is
   * lost.
   */
  async #send(content: Omit<LeaseRecord, 'nonce'>, waitMs: number, nonce = newNonce()): Promise<boolean> {
    const record: LeaseRecord = { ...content, nonce }
    if (this.#lifetime.isClosed) return false
    const echo = deferred<boolean>()
    this.#awaitedEchoes.set(record.nonce, echo)
    try {
      const [confirmation] = await this.#host.publisher.send([
        {
          exchange: '',
          routingKey: this.#queue,
          content: Buffer.from(JSON.stringify(record)),
          properties: { messageId: `lease-${record.nonce}`, contentType: 'application/json' },
        },
      ])
      if (confirmation !== 'confirmed')
        throw new HeadraceError(
          'engine-failed',
          `RabbitMQ did not store a record in '${this.#queue}' (${confirmation}). Remove the policies that limit that queue.`,
        )
      return (await withTimeout(echo.promise, waitMs, () => false)) && !this.#lifetime.isClosed
    } finally {
      this.#awaitedEchoes.delete(record.nonce)
    }
  }

  #onDelivery(raw: ConsumeMessage | null): void {
    // The broker has cancelled the consumer, because the queue was deleted or has no leader.
    if (raw === null) return this.#lifetime.end()
    if (this.#lifetime.isClosed) return
    const record = recordFrom(raw)
    const isOwn = record !== null && (this.#awaitedEchoes.has(record.nonce) || record.nonce === this.#currentNonce)
    if (this.#granted && !isOwn) {
      this.#ackOrNack('ack', raw)
      return
    }
    this.#heldRecords.add({ record, raw, at: performance.now() })
    if (isOwn) this.#awaitedEchoes.get(record.nonce)?.resolve(true)
  }

  #ackOrNack(method: 'ack' | 'nack', raw: ConsumeMessage): void {
    try {
      this.#channel[method](raw)
    } catch {
      // The channel or its connection is closing.
      this.#lifetime.end()
    }
  }
}

function recordFrom({ content }: ConsumeMessage): LeaseRecord | null {
  try {
    const record = JSON.parse(content.toString()) as LeaseRecord
    const isRecord = Number.isSafeInteger(record.epoch) && Number.isSafeInteger(record.reserved) && typeof record.nonce === 'string'
    return isRecord ? record : null
  } catch {
    return null
  }
}
