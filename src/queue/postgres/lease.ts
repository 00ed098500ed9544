/**
 * A lease on one partition of a queue on PostgreSQL. The database decides: every
 * call checks, in its own transaction, that nobody has taken the partition
 * since. A lost connection ends no lease, and neither does a crash of the server.
 *
 * What is done with a message is on disk when the call resolves: nobody would do
 * again what a crash took back. The call itself does not wait for the disk, since
 * it has locks that others wait for; the next statement does. Takes do not wait: a
 * crash may take back the last ones, and such messages come again.
 */
import { checkWhole } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { aborted, unless } from '../../std/async/timeout.ts'
import {
  type DeathReason,
  type LeaseOptions,
  type MessagePosition,
  type QueueLease,
  type QueueMessage,
  queueLeaseLost,
  reasonCharactersMax,
  sharedPartition,
  type TakeOptions,
  type Tried,
  type Tries,
} from '../contract.ts'
import { takeOrder } from '../partition.ts'
import { rangesOf } from '../ack-ranges.ts'
import type { QueueClient, QueueRow } from './client.ts'
import { messageIn } from './rows.ts'
import type { LeaseKey, Upkeep } from './polling.ts'

/** Calls that do something with a message for good. */
const done: ReadonlySet<string> = new Set(['acknowledge', 'putBack', 'bury'])

/** A timer cannot be set for every `waitMs`. */
const sleepMsMax = 2 ** 31 - 1

export class PostgresLease implements QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  readonly #client: QueueClient
  readonly #upkeep: Upkeep
  readonly #key: LeaseKey
  readonly #ttlMs: number
  readonly #life: Lifetime
  readonly #lost = new AbortController()
  /** The last position that was taken; always 0 without keys. */
  #taken = 0
  /** Takes that gave something, or were given up. */
  #turns = 0
  /** The last take of messages without a key has not answered: what it gave, nobody knows. */
  #unheard = false

  constructor(
    client: QueueClient,
    upkeep: Upkeep,
    topic: { readonly n: number; readonly name: string },
    { group, partition, ttlMs }: LeaseOptions,
    epoch: number,
  ) {
    this.group = group
    this.partition = partition
    this.epoch = epoch
    this.#client = client
    this.#upkeep = upkeep
    this.#key = { topic: topic.n, name: group, partition, epoch }
    this.#ttlMs = ttlMs
    this.#life = new Lifetime(() => queueLeaseLost(topic.name, group, partition))
  }

  get lost(): AbortSignal {
    return this.#lost.signal
  }

  async take({ messagesMax, bytesMax, waitMs, signal }: TakeOptions): Promise<QueueMessage[]> {
    checkWhole('messagesMax', messagesMax, 1, 1_000_000)
    const deadline = performance.now() + waitMs
    const wakeup = new Wakeup()
    const wake = (): void => wakeup.wake()
    // Listening comes first: whoever appends after a look that found nothing is heard.
    const unwatch = await unless(this.#client.watch(`${this.#key.topic} ${this.partition}`, wake), signal, undefined, (unwanted) =>
      unwanted(),
    )
    if (unwatch === aborted) return []
    const forget = this.#life.atClose(wake)
    try {
      for (;;) {
        if (signal?.aborted === true) return []
        const isShared = this.partition === sharedPartition
        const places = isShared ? takeOrder(this.#turns) : [this.partition]
        if (this.#unheard) {
          await this.#call('giveUp', this.partition, this.#turns)
          this.#turns += 1
        }
        this.#unheard = isShared
        const rows = await this.#call('take', places, this.#taken, messagesMax, bytesMax, this.#turns)
        this.#unheard = false
        if (rows.length === 0) continue
        if (rows[0]?.['position'] != null) {
          this.#turns += 1
          if (!isShared) this.#taken = Number(rows.at(-1)?.['position'])
          return rows.map((row) => messageIn(row, Number(row['partition']), this.#client.encoding))
        }
        if (waitMs > 0) await this.#client.refuseHiddenWhenDue()
        const leftMs = deadline - performance.now()
        if (leftMs <= 0 || this.#client.closed) return []
        const dueMs = Number(rows[0]?.['due_ms'] ?? Number.POSITIVE_INFINITY)
        const stopLooking = this.#upkeep.watch(this.#key, this.#taken, wake)
        await wakeup.wait({ ms: Math.max(0, Math.min(leftMs, dueMs, sleepMsMax)), signal })
        stopLooking()
        if (this.#client.closed) return []
      }
    } catch (error) {
      // A take that its caller has ended need not say why it could not go on.
      if (signal?.aborted === true && HeadraceError.is(error) && error.retryable && error.code !== 'lease-lost') return []
      throw error
    } finally {
      forget()
      unwatch()
    }
  }

  async acknowledge(done: readonly MessagePosition[] | number): Promise<void> {
    for (const [partition, ranges] of rangesOf(done, this.partition))
      await this.#call(
        'acknowledge',
        partition,
        ranges.map(([first]) => first),
        ranges.map(([, last]) => last),
      )
  }

  async record(tried: readonly Tried[]): Promise<boolean> {
    for (const partition of new Set(tried.map(({ message }) => message.partition))) {
      const here = tried.filter(({ message }) => message.partition === partition)
      await this.#call(
        'record',
        partition,
        here.map(({ message }) => message.position),
        here.map(({ attempts }) => attempts),
        here.map(({ crashes }) => crashes),
      )
    }
    return true
  }

  async putBack({ partition, position }: QueueMessage, { attempts, crashes }: Tries, delayMs: number): Promise<void> {
    await this.#call('putBack', partition, position, attempts, crashes, delayMs)
  }

  async bury({ partition, position }: QueueMessage, { code, message, attempts }: DeathReason): Promise<void> {
    const reason = this.#client.encoding.text(message.replaceAll('\0', '').slice(0, reasonCharactersMax))
    await this.#call('bury', partition, position, code, reason, attempts)
  }

  async extend(): Promise<boolean> {
    if (this.#life.isOver) return false
    const alone = async (): Promise<boolean> =>
      !this.#life.isOver && (await this.#call('extend', this.partition, this.#ttlMs))[0]?.['stays'] === true
    if (!(await this.#upkeep.extend(this.#key, this.#ttlMs, alone)) && !this.#life.isOver) this.#lose()
    return !this.#life.isOver
  }

  async release(): Promise<void> {
    if (this.#life.isOver) return
    await this.#call('release', this.partition)
    this.#life.end()
  }

  /** Calls a function of the database for this lease. */
  async #call(
    name: 'take' | 'giveUp' | 'acknowledge' | 'record' | 'putBack' | 'bury' | 'extend' | 'release',
    where: number | readonly number[],
    ...values: readonly unknown[]
  ): Promise<readonly QueueRow[]> {
    this.#life.check()
    try {
      const given = [this.#key.topic, where, this.group, this.epoch, ...values]
      const { rows } = await this.#client.query(this.#client.calls[name], given, done.has(name) ? this.#client.calls.written : undefined)
      return rows
    } catch (error) {
      if (HeadraceError.is(error) && error.code === 'lease-lost') {
        this.#lose()
        this.#life.check()
      }
      throw error
    }
  }

  /** A lease that is released is over, too, but not lost. */
  #lose(): void {
    this.#life.end()
    this.#lost.abort()
  }
}
