/**
 * A lease on one partition of a PostgreSQL queue. The database is the authority: every call checks in its transaction
 * that no other consumer has taken over the partition. Neither a lost connection nor a server crash ends a lease.
 *
 * When `acknowledge`, `putBack` or `bury` resolves, its change is on disk. This is required because the consumer would
 * not repeat a change that a server crash had undone. The change itself commits asynchronously, because it holds locks
 * that other sessions wait for. A second statement then waits for the disk.
 *
 * `take` does not wait for the disk. A server crash may undo the most recent fetches, and their messages are then
 * redelivered.
 */
import { checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { aborted, withAbort } from '../../../std/async/timeout.ts'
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
import { messageFromRow } from './rows.ts'
import type { LeaseKey, Poller } from './poller.ts'

const durableCalls: ReadonlySet<string> = new Set(['acknowledge', 'putBack', 'bury'])

/** The longest delay that a timer supports. `waitMs` may be longer. */
const sleepMsMax = 2 ** 31 - 1

export class PostgresLease implements QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  readonly #client: QueueClient
  readonly #poller: Poller
  readonly #key: LeaseKey
  readonly #ttlMs: number
  readonly #lifetime: Lifetime
  readonly #lost = new AbortController()
  /** Always 0 for the shared partition. */
  #lastTakenPosition = 0
  /** Counts the `take` statements that returned messages, or were abandoned because they got no response. */
  #takeCount = 0
  /** True if the last `take` on the shared partition got no response, so it is unknown which messages it assigned. */
  #isTakeInDoubt = false

  constructor(
    client: QueueClient,
    poller: Poller,
    topic: { readonly n: number; readonly name: string },
    { group, partition, ttlMs }: LeaseOptions,
    epoch: number,
  ) {
    this.group = group
    this.partition = partition
    this.epoch = epoch
    this.#client = client
    this.#poller = poller
    this.#key = { topic: topic.n, name: group, partition, epoch }
    this.#ttlMs = ttlMs
    this.#lifetime = new Lifetime(() => queueLeaseLost(topic.name, group, partition))
  }

  get lost(): AbortSignal {
    return this.#lost.signal
  }

  async take({ messagesMax, bytesMax, waitMs, signal }: TakeOptions): Promise<QueueMessage[]> {
    checkInteger('messagesMax', messagesMax, 1, 1_000_000)
    const deadline = performance.now() + waitMs
    const wakeup = new Wakeup()
    const wake = (): void => wakeup.wake()
    // Start listening before the first query, so that an append that follows an empty result is not missed.
    const unwatch = await withAbort(this.#client.watch(`${this.#key.topic} ${this.partition}`, wake), signal, undefined, (stopWatching) =>
      stopWatching(),
    )
    if (unwatch === aborted) return []
    const unregister = this.#lifetime.onClose(wake)
    try {
      for (;;) {
        if (signal?.aborted === true) return []
        const isShared = this.partition === sharedPartition
        const partitions = isShared ? takeOrder(this.#takeCount) : [this.partition]
        if (this.#isTakeInDoubt) {
          await this.#call('giveUp', this.partition, this.#takeCount)
          this.#takeCount += 1
        }
        this.#isTakeInDoubt = isShared
        const rows = await this.#call('take', partitions, this.#lastTakenPosition, messagesMax, bytesMax, this.#takeCount)
        this.#isTakeInDoubt = false
        if (rows.length === 0) continue
        if (rows[0]?.['position'] != null) {
          this.#takeCount += 1
          if (!isShared) this.#lastTakenPosition = Number(rows.at(-1)?.['position'])
          return rows.map((row) => messageFromRow(row, Number(row['partition']), this.#client.encoding))
        }
        if (waitMs > 0) await this.#client.checkRowSecurityIfDue()
        const leftMs = deadline - performance.now()
        if (leftMs <= 0 || this.#client.closed) return []
        const dueMs = Number(rows[0]?.['due_ms'] ?? Number.POSITIVE_INFINITY)
        const stopPolling = this.#poller.watch(this.#key, this.#lastTakenPosition, wake)
        await wakeup.wait({ ms: Math.max(0, Math.min(leftMs, dueMs, sleepMsMax)), signal })
        stopPolling()
        if (this.#client.closed) return []
      }
    } catch (error) {
      // If the caller has aborted, a transient error does not need to be reported.
      if (signal?.aborted === true && HeadraceError.is(error) && error.retryable && error.code !== 'lease-lost') return []
      throw error
    } finally {
      unregister()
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

  async record(records: readonly Tried[]): Promise<boolean> {
    for (const partition of new Set(records.map(({ message }) => message.partition))) {
      const inPartition = records.filter(({ message }) => message.partition === partition)
      await this.#call(
        'record',
        partition,
        inPartition.map(({ message }) => message.position),
        inPartition.map(({ attempts }) => attempts),
        inPartition.map(({ crashes }) => crashes),
      )
    }
    return true
  }

  async putBack({ partition, position }: QueueMessage, { attempts, crashes }: Tries, delayMs: number): Promise<void> {
    await this.#call('putBack', partition, position, attempts, crashes, delayMs)
  }

  async bury({ partition, position }: QueueMessage, { code, message, attempts }: DeathReason): Promise<void> {
    const reason = this.#client.encoding.encodeText(message.replaceAll('\0', '').slice(0, reasonCharactersMax))
    await this.#call('bury', partition, position, code, reason, attempts)
  }

  async extend(): Promise<boolean> {
    if (this.#lifetime.isClosed) return false
    const extendAlone = async (): Promise<boolean> =>
      !this.#lifetime.isClosed && (await this.#call('extend', this.partition, this.#ttlMs))[0]?.['stays'] === true
    if (!(await this.#poller.extend(this.#key, this.#ttlMs, extendAlone)) && !this.#lifetime.isClosed) this.#markLost()
    return !this.#lifetime.isClosed
  }

  async release(): Promise<void> {
    if (this.#lifetime.isClosed) return
    await this.#call('release', this.partition)
    this.#lifetime.end()
  }

  async #call(
    name: 'take' | 'giveUp' | 'acknowledge' | 'record' | 'putBack' | 'bury' | 'extend' | 'release',
    partitions: number | readonly number[],
    ...values: readonly unknown[]
  ): Promise<readonly QueueRow[]> {
    this.#lifetime.throwIfClosed()
    try {
      const parameters = [this.#key.topic, partitions, this.group, this.epoch, ...values]
      const { rows } = await this.#client.query(
        this.#client.statements[name],
        parameters,
        durableCalls.has(name) ? this.#client.statements.written : undefined,
      )
      return rows
    } catch (error) {
      if (HeadraceError.is(error) && error.code === 'lease-lost') {
        this.#markLost()
        this.#lifetime.throwIfClosed()
      }
      throw error
    }
  }

  /** A normal release also ends the lease, but does not abort its `lost` signal. */
  #markLost(): void {
    this.#lifetime.end()
    this.#lost.abort()
  }
}
