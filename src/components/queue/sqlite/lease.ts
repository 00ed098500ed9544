/**
 * A lease on one partition of a queue in a SQLite file.
 *
 * The file is the authority on which consumer holds the lease. Every write checks, within its transaction, that no
 * other consumer has taken over the partition. An expired lease remains valid until another consumer requests the
 * partition.
 */
import { checkInteger } from '../../../std/options/bounds.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import {
  type DeathReason,
  type LeaseOptions,
  type MessagePosition,
  type QueueLease,
  type QueueMessage,
  queueLeaseLost,
  sharedPartition,
  type TakeOptions,
  type Tried,
  type Tries,
} from '../contract.ts'
import { takeOrder } from '../partition.ts'
import type { QueueStore } from './store.ts'
import type { LeasedPartition } from './stored-leases.ts'
import type { TopicRow } from './rows.ts'

/** Selects the watchers that are woken after a write. A set has the watch keys of the affected partitions and statuses. */
export type WakeScope = ReadonlySet<string> | 'all' | 'none'

export interface LeaseHost {
  readonly store: QueueStore
  readonly closed: boolean
  step<T>(durable: boolean, run: () => T, wakeScope?: WakeScope): Promise<T>
  read<T>(run: () => T): T
  watch(wake: () => void, place: string): () => void
}

/** All partitions for messages without a key share one watch key. */
export const partitionWatchKey = (topic: number, partition: number): string => `${topic}/${Math.max(partition, sharedPartition)}`

/** The longest wait for a delayed message, because the clock may be changed or the machine suspended meanwhile. */
const clockRecheckMs = 3_000

export class SqliteLease implements QueueLease {
  readonly group: string
  readonly partition: number
  readonly epoch: number
  readonly #engine: LeaseHost
  readonly #lease: LeasedPartition
  readonly #ttlMs: number
  readonly #lost = new AbortController()
  #lastTakenPosition = 0
  /** Counts the `take` calls that returned messages. */
  #takeCount = 0
  #isEnded = false

  constructor(engine: LeaseHost, topic: TopicRow, { group, partition, ttlMs }: LeaseOptions, epoch: number) {
    this.group = group
    this.partition = partition
    this.epoch = epoch
    this.#engine = engine
    this.#lease = { topic, group, partition, epoch }
    this.#ttlMs = ttlMs
  }

  get lost(): AbortSignal {
    return this.#lost.signal
  }

  async take({ messagesMax, bytesMax, waitMs, signal }: TakeOptions): Promise<QueueMessage[]> {
    checkInteger('messagesMax', messagesMax, 1, 1_000_000)
    const deadline = performance.now() + waitMs
    const ended = (): boolean => signal?.aborted === true || this.#engine.closed
    for (;;) {
      const wakeup = new Wakeup()
      // Start watching before the query, so that a message that arrives during the query is not missed.
      const stop = this.#engine.watch(() => wakeup.wake(), this.#watchKey)
      try {
        const messages = await this.#takeNext(messagesMax, bytesMax)
        if (messages.length > 0) return messages
        const leftMs = deadline - performance.now()
        if (leftMs <= 0 || ended()) return []
        const dueMs = this.#dueAt() - Date.now()
        await wakeup.wait({ signal, ms: Math.max(0, Number.isFinite(dueMs) ? Math.min(leftMs, dueMs, clockRecheckMs) : leftMs) })
        if (ended()) return []
      } finally {
        stop()
      }
    }
  }

  acknowledge(done: readonly MessagePosition[] | number): Promise<void> {
    return this.#step((store) => store.acknowledge(this.#lease, done))
  }

  async record(records: readonly Tried[]): Promise<boolean> {
    await this.#step((store) => {
      for (const { message, ...counts } of records) store.record({ ...this.#lease, partition: message.partition }, message.position, counts)
    })
    return true
  }

  putBack({ partition, position }: QueueMessage, counts: Tries, delayMs: number): Promise<void> {
    const due = delayMs === 0 ? null : Date.now() + delayMs
    return this.#step((store) => store.putBack({ ...this.#lease, partition }, position, counts, due), new Set([this.#watchKey]))
  }

  bury({ partition, position }: QueueMessage, reason: DeathReason): Promise<void> {
    return this.#step((store) => store.moveToDeadLetters({ ...this.#lease, partition }, position, reason, Date.now()))
  }

  async extend(): Promise<boolean> {
    if (this.#isEnded) return false
    // An extension can free the messages of a dead consumer or discover that the lease is lost, and then wakes watchers.
    const touched = new Set<string>()
    const extend = (): boolean => {
      const isExtended = this.#engine.store.leases.extend(this.#lease, this.#ttlMs)
      if (!isExtended || this.partition === sharedPartition) touched.add(this.#watchKey)
      return isExtended
    }
    const held = await this.#engine.step(false, extend, touched)
    if (!held) this.#end()
    return held
  }

  async release(): Promise<void> {
    if (this.#isEnded) return
    this.#isEnded = true
    await this.#engine.step(false, () => this.#engine.store.leases.release(this.#lease), new Set([this.#watchKey]))
  }

  get #watchKey(): string {
    return partitionWatchKey(this.#lease.topic.n, this.partition)
  }

  /** A read-only check runs first, so that polling an empty partition writes nothing. */
  async #takeNext(messagesMax: number, bytesMax: number): Promise<QueueMessage[]> {
    const { store } = this.#engine
    const { topic, group, partition } = this.#lease
    if (this.#isEnded) throw queueLeaseLost(topic.name, group, partition)
    const places = this.#partitionsToTake()
    const isDue = (place: LeasedPartition): boolean => store.nextDue(place) <= Date.now()
    const hasWork = this.#engine.read(() => {
      if (!store.leases.holds(this.#lease)) this.#throwLeaseLost()
      return !store.isPaused(topic, group) && places.some((place) => isDue(place) || store.hasNext(place, this.#lastTakenPosition))
    })
    if (!hasWork) return []
    const messages = await this.#step(() => {
      // The group may have been paused since the read-only check.
      if (store.isPaused(topic, group)) return []
      for (const place of places) {
        while (isDue(place)) store.promote(place, Date.now())
        const found = store.take(place, this.#lastTakenPosition, messagesMax, bytesMax)
        if (found.length > 0) return found
      }
      return []
    })
    if (messages.length > 0) this.#takeCount += 1
    this.#lastTakenPosition = messages.at(-1)?.position ?? this.#lastTakenPosition
    return messages
  }

  /** Returns the partitions in the order in which `take` checks them. */
  #partitionsToTake(): readonly LeasedPartition[] {
    const partitions = this.partition === sharedPartition ? takeOrder(this.#takeCount) : [this.partition]
    return partitions.map((partition) => ({ ...this.#lease, partition }))
  }

  /** Returns Infinity if there is no delayed message, or if the group is paused. */
  #dueAt(): number {
    const { store } = this.#engine
    const { topic, group } = this.#lease
    return this.#engine.read(() =>
      store.isPaused(topic, group) ? Number.POSITIVE_INFINITY : Math.min(...this.#partitionsToTake().map((place) => store.nextDue(place))),
    )
  }

  /**
   * Runs a write after checking that the lease is still held. The write does not wait for an fsync. A power failure can
   * only undo whole writes, together with all later ones, which leaves the messages in an earlier consistent state.
   */
  async #step<T>(run: (store: QueueStore) => T, wakeScope?: WakeScope): Promise<T> {
    const { topic, group, partition } = this.#lease
    if (this.#isEnded) throw queueLeaseLost(topic.name, group, partition)
    const held = (): T => {
      if (!this.#engine.store.leases.holds(this.#lease)) this.#throwLeaseLost()
      return run(this.#engine.store)
    }
    return this.#engine.step(false, held, wakeScope)
  }

  #throwLeaseLost(): never {
    const { topic, group, partition } = this.#lease
    this.#end()
    throw queueLeaseLost(topic.name, group, partition)
  }

  #end(): void {
    this.#isEnded = true
    this.#lost.abort()
  }
}
