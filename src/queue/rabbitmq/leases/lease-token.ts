/**
 * The lease of an ordered partition, on a queue of its own with a single active
 * consumer.
 *
 * Who wants the lease consumes the queue and sends a *claim* to it. The broker
 * delivers to the oldest consumer that lives, so:
 *
 * - A claimer that gets its own claim is that consumer. It then sees every
 *   record that was there before, and the lease record is the newest of them.
 * - Otherwise somebody else is, and drops the claim. A holder keeps the lease
 *   until it gives it back, or its connection ends.
 *
 * The lease record carries what must outlive a holder: the highest epoch; the
 * positions handed out, in blocks; how often messages were tried; and whether the
 * lease is still held, which tells the next holder that this one died. The holder
 * keeps its record unacknowledged; before it is old it sends a new one and
 * acknowledges the old one, since the broker ends consumers that hold a message
 * for long (30 minutes by default).
 *
 * States: claiming → granted → lost. Whoever has a token closes it, also a lost one.
 */
import { randomBytes } from 'node:crypto'
import type { Channel, ConsumeMessage } from 'amqplib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Tries } from '../../contract.ts'
import { type Deferred, deferred } from '../../../std/async/deferred.ts'
import { isRetryable } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Coalescer } from '../../../std/async/coalescer.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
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
  /** Up to here positions may have been handed out; 0 in a claim. */
  readonly reserved: number
  readonly isHeld: boolean
  /** By id: attempts and crashes of messages that are not done. */
  readonly tries: Readonly<Record<string, readonly [number, number]>>
}

/** How long the own claim may take to come once the broker has it, in milliseconds, and how many are sent. */
const claimWaitMs = 200
const claimsMax = 6
/** Positions that one record sets aside: more than a lease can deliver before its next record. */
const positionsBlock = 2 ** 30
/** Age at which a record is replaced, in milliseconds, and as a share of the consumer timeout of the broker. */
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
  /** The nonce of the record that counts. */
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

  /** Asks for the lease; null when somebody else has it. */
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

  /** Whether the last holder ended without giving the lease back. */
  get previousDied(): boolean {
    return this.#previousDied
  }

  /** Positions of this lease begin after this one. */
  get base(): number {
    return this.#base
  }

  /** The last position that may be handed out. */
  get reserved(): number {
    return this.#reserved
  }

  /** Calls `listener` once: when the token is lost, or now when it is. */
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

  /** Resolves when the next holder will know, by the ids of the messages. */
  async recordAttempts(entries: readonly (readonly [id: string, tries: Tries])[]): Promise<void> {
    for (const [id, { attempts, crashes }] of entries) this.#attemptCounts.set(id, [attempts, crashes])
    if (!(await this.#writes.run())) throw new HeadraceError('lease-lost', 'The lease has ended.')
  }

  /** Resolves when the broker has shown that the lease is still ours: by a record, or in an alarm by an answer on its channel. */
  async confirm(): Promise<void> {
    const { publisher, options } = this.#host
    if ((await publisher.probeAlarm()) === null) return this.recordAttempts([])
    await queueStateOf(this.#channel, options, this.#queue)
  }

  /** The message is done. */
  clearAttempts(id: string): void {
    this.#attemptCounts.delete(id)
  }

  /** Tells the next holder that this one did not die, and lets it have the lease. Its positions begin after `last`, the last one that was handed out. */
  async release(last: number): Promise<void> {
    this.#stopRenewing()
    this.#reserved = last
    this.#isReleased = true
    if (!this.#lifetime.isClosed) await this.#writes.run().catch(() => false)
    await this.close()
  }

  /** Gives the lease to whoever asks next. */
  close(): Promise<void> {
    this.#lifetime.end()
    return closeChannel(this.#host.options, this.#channel)
  }

  async #claim(): Promise<boolean> {
    const consuming = this.#channel.consume(this.#queue, (raw) => this.#onDelivery(raw))
    await brokerCall(this.#host.options, `consuming '${this.#queue}'`, consuming)
    // Again and again: a holder that leaves in the middle has dropped the first ones.
    for (let claims = 1; !(await this.#send({ kind: 'claim', epoch: 0, reserved: 0, isHeld: false, tries: {} }, claimWaitMs)); claims++)
      if (this.#lifetime.isClosed || claims >= claimsMax) return false
    const records = [...this.#heldRecords].flatMap(({ record }) => (record?.kind === 'lease' ? record : []))
    // One that an earlier holder had sent off may come behind those of the next.
    const newest = Math.max(...records.map(({ epoch }) => epoch))
    const last = records.findLast(({ epoch }) => epoch === newest)
    // The wall clock keeps it growing when somebody has deleted the queue.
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
   * A broker that is short of memory takes no record, and needs its consumers most:
   * the lease stays, and the next turn tries again. It is lost when a record does not come back.
   */
  async #renew(): Promise<void> {
    if (!(await this.#reserve().catch(isRetryable))) this.#lifetime.end()
  }

  /** A record that could not be replaced goes back, and comes to its single active consumer again: that takes no publishing. */
  #requeueOldRecords(ageMaxMs: number): void {
    for (const held of this.#heldRecords) {
      if (performance.now() - held.at < ageMaxMs) continue
      this.#heldRecords.delete(held)
      this.#ackOrNack('nack', held.raw)
    }
  }

  /** Sets aside another block of positions. False when the lease is lost. */
  async #reserve(): Promise<boolean> {
    this.#reserved = Math.max(this.#reserved, this.#base) + positionsBlock
    if (!Number.isSafeInteger(this.#reserved))
      throw new HeadraceError('engine-failed', `The lease queue '${this.#queue}' has no positions left. Use a topic of another name.`)
    return this.#writes.run()
  }

  /** Replaces the record. False when the lease is lost. */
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

  /** Sends a record and waits until it comes back to us. False when it did not in time, or the lease is lost. */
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
    // The broker has cancelled the consumer: the queue was deleted, or has no leader.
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
