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
import { isRetryable } from '../../../../std/async/retry.ts'
import { Lifetime } from '../../../../std/async/lifetime.ts'
import { Coalescer } from '../../../../std/async/coalescer.ts'
import { withTimeout } from '../../../../std/async/timeout.ts'
import { brokerCall, closeChannel, openChannel, queueStateOf } from '../channel-calls.ts'
import type { RabbitmqConnection } from '../connection.ts'
import { channelError } from '../errors.ts'
import type { ResolvedOptions } from '../options.ts'
import type { Publisher } from '../publishing/publisher.ts'

export interface BrokerContext {
  readonly options: ResolvedOptions
  readonly consuming: RabbitmqConnection
  readonly publisher: Publisher
}

interface LeaseRecord {
  readonly kind: 'claim' | 'lease'
  readonly nonce: string
  readonly epoch: number
  /** The highest position that may have been assigned. It is 0 in a claim. */
  readonly reserved: number
  readonly isHeld: boolean
  /** The attempts and crashes of each unfinished message, by id. */
  readonly tries: Readonly<Record<string, readonly [number, number]>>
}

/** How long to wait for a claim to come back after the broker has confirmed it. */
const claimWaitMs = 200
const claimsMax = 6
/** The positions that each record reserves. This is more than the holder can deliver before it writes its next record. */
const positionsBlock = 2 ** 30
/** A record is replaced at this age, or at a fraction of the broker's consumer timeout if that is earlier. */
const recordAgeMaxMs = 4 * 60_000
const recordAgeShare = 1 / 4

const newNonce = (): string => randomBytes(9).toString('base64url')

export class LeaseToken {
  readonly #host: BrokerContext
  readonly #queue: string
  readonly #awaitedEchoes = new Map<string, PromiseWithResolvers<boolean>>()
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
  /** Identifies the current lease record. */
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

  /** Returns null if another consumer holds the lease. */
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

  /** Calls `listener` once, and immediately if the lease is already lost. */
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

  /** Resolves when the counts are in the lease record, so that the next holder will see them. */
  async recordAttempts(entries: readonly (readonly [id: string, tries: Tries])[]): Promise<void> {
    for (const [id, { attempts, crashes }] of entries) this.#attemptCounts.set(id, [attempts, crashes])
    if (!(await this.#writes.run())) throw new HeadraceError('lease-lost', 'The lease has ended.')
  }

  /**
   * Resolves when the broker has proved that this process still holds the lease. The proof is normally a new lease
   * record. During a memory or disk alarm, it is a response on the lease's channel.
   */
  async confirm(): Promise<void> {
    const { publisher, options } = this.#host
    if ((await publisher.probeAlarm()) === null) return this.recordAttempts([])
    await queueStateOf(this.#channel, options, this.#queue)
  }

  clearAttempts(id: string): void {
    this.#attemptCounts.delete(id)
  }

  /** Records for the next holder that this holder did not crash. The next holder's positions start after `last`. */
  async release(last: number): Promise<void> {
    this.#stopRenewing()
    this.#reserved = last
    this.#isReleased = true
    if (!this.#lifetime.isClosed) await this.#writes.run().catch(() => false)
    await this.close()
  }

  /** Closes the channel, which makes the lease available to the next claim. */
  close(): Promise<void> {
    this.#lifetime.end()
    return closeChannel(this.#host.options, this.#channel)
  }

  async #claim(): Promise<boolean> {
    const consuming = this.#channel.consume(this.#queue, (raw) => this.#onDelivery(raw))
    await brokerCall(this.#host.options, `consuming '${this.#queue}'`, consuming)
    // Repeat the claim. The holder discards claims, so only a claim that arrives after its release can succeed.
    for (let claims = 1; !(await this.#send({ kind: 'claim', epoch: 0, reserved: 0, isHeld: false, tries: {} }, claimWaitMs)); claims++)
      if (this.#lifetime.isClosed || claims >= claimsMax) return false
    const records = [...this.#heldRecords].flatMap(({ record }) => (record?.kind === 'lease' ? record : []))
    // Find the current record by its epoch. A record of an earlier holder can arrive after those of the next holder.
    const newest = Math.max(...records.map(({ epoch }) => epoch))
    const last = records.findLast(({ epoch }) => epoch === newest)
    // The wall clock keeps the epoch increasing even if the lease's queue has been deleted.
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
   * Replaces the record before it gets too old. A broker that is low on memory accepts no new record. The lease is then
   * kept, because the broker needs its consumers to drain the queues, and the next interval retries. The lease is lost
   * if the broker confirms a new record but does not deliver it back.
   */
  async #renew(): Promise<void> {
    if (!(await this.#reserve().catch(isRetryable))) this.#lifetime.end()
  }

  /**
   * Requeues the records that could not be replaced in time. The broker redelivers them to this holder, which is the
   * single active consumer. This restarts the consumer timeout without publishing anything.
   */
  #requeueOldRecords(ageMaxMs: number): void {
    for (const held of this.#heldRecords) {
      if (performance.now() - held.at < ageMaxMs) continue
      this.#heldRecords.delete(held)
      this.#ackOrNack('nack', held.raw)
    }
  }

  /** Reserves another block of positions. Returns false if the lease is lost. */
  async #reserve(): Promise<boolean> {
    this.#reserved = Math.max(this.#reserved, this.#base) + positionsBlock
    if (!Number.isSafeInteger(this.#reserved))
      throw new HeadraceError('engine-failed', `The lease queue '${this.#queue}' has no positions left. Use a topic of another name.`)
    return this.#writes.run()
  }

  /** Replaces the lease record. Returns false if the lease is lost. */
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

  /** Waits until the broker delivers the record back. Returns false if it does not arrive in time, or the lease is lost. */
  async #send(content: Omit<LeaseRecord, 'nonce'>, waitMs: number, nonce = newNonce()): Promise<boolean> {
    const record: LeaseRecord = { ...content, nonce }
    if (this.#lifetime.isClosed) return false
    const echo = Promise.withResolvers<boolean>()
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
