/**
 * Fetches the messages of one partition from the engine until the consumer stops. It fetches as many messages as fit
 * into the in-memory prefetch buffer.
 *
 * - If slow keys fill the buffer while handler slots are free, the buffer is enlarged, because messages with other keys
 *   may be queued behind the slow keys.
 * - If messages without a key find no free handler, they are returned to the engine for other consumers. The prefetcher
 *   then switches to *on-demand mode*, in which it fetches only after it has reserved a handler slot.
 * - Messages without a key are also returned when the engine does not allow them to be held any longer.
 */
import { detach } from '../../../std/async/detach.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { type QueueLease, type QueueMessage, sharedPartition } from '../contract.ts'
import type { Dispatcher } from './dispatcher.ts'
import { type QueuedItem, type PerKeyQueues, type KeyBatch, attemptCountsOf } from './per-key-queues.ts'
import type { LeaseCalls } from './lease-calls.ts'
import type { ConsumerLimits } from '../options.ts'
import { PrefetchTuner } from './prefetch-tuner.ts'

export interface PrefetcherOptions {
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  /** The number of messages to hold in memory. If undefined, the number is tuned automatically from measurements. */
  readonly prefetch: number | undefined
  readonly dispatcher: Dispatcher
  readonly queues: PerKeyQueues
  readonly calls: LeaseCalls
  readonly stop: AbortSignal
}

/** The longest time that one fetch waits for messages before it is repeated. */
const takeWaitMs = 5_000
const takeMessagesMax = 5_000
/**
 * The wait of a fetch if the previous fetch was empty and no messages are in memory. It is long because every fetch
 * puts load on the engine, and a new fetch would only request the same number of messages again.
 */
const idleWaitMs = 3_600_000
/**
 * Messages without a key that wait this long for a handler are returned to the engine. A buffer that stays full for
 * this long may be enlarged.
 */
const stallMs = 500
/** On-demand mode ends if a handler becomes free again within this time after a fetch. */
const quickHandlerMs = 100

export class Prefetcher {
  readonly tuner: PrefetchTuner
  readonly #options: PrefetcherOptions
  readonly #isShared: boolean
  readonly #prefetchMin: number
  readonly #wakeup = new Wakeup()
  /** Null while the fetch loop is not waiting for buffer space. */
  #waitingSince: number | null = null
  #takeController = new AbortController()
  /** The size of the enlarged buffer, in messages. It applies if it exceeds the tuned size. */
  #widenedSize = 0
  /** The time at which messages were first seen waiting for a handler. Reset whenever a handler starts. */
  #unservedSince: number | null = null
  /** The time at which the prefetcher began to wait for a handler slot. Null outside on-demand mode. */
  #onDemandSince: number | null = null
  /** Releases the handler slot that is reserved for the next fetch. Null if no slot is reserved. */
  #releaseReservation: (() => void) | null = null

  constructor(options: PrefetcherOptions) {
    const { lease, limits, prefetch } = options
    this.#options = options
    this.#isShared = lease.partition === sharedPartition
    // Other consumers cannot handle prefetched messages. So for messages without a key, the minimum is only the number
    // that can be handled immediately.
    const factor = this.#isShared ? 1 : 2
    this.#prefetchMin = Math.min(limits.prefetchMax, Math.max(limits.concurrency, limits.batch) * factor)
    this.tuner = new PrefetchTuner({ min: this.#prefetchMin, max: limits.prefetchMax }, prefetch, performance.now())
    options.stop.addEventListener('abort', () => this.#takeController.abort(null))
  }

  async run(admit: (messages: readonly QueueMessage[]) => void): Promise<void> {
    const { lease, limits, dispatcher, queues, calls, stop } = this.#options
    let wasFull = false
    let isIdle = false
    for (let failures = 0; !stop.aborted;) {
      const isReserved = this.#releaseReservation !== null
      const capacity = isReserved ? limits.batch : this.#capacity
      if (capacity <= 0 || queues.parked >= limits.parkedMax || dispatcher.paused) {
        this.#waitingSince = performance.now()
        this.#endReservation(false)
        await this.#wakeup.wait({ signal: stop })
        this.#waitingSince = null
        continue
      }
      const start = performance.now()
      try {
        const longPollMs: number = isIdle ? idleWaitMs : takeWaitMs
        const waitMs = isReserved ? 0 : longPollMs
        const messages = await lease.take({
          messagesMax: capacity,
          bytesMax: limits.prefetchBytesMax,
          waitMs,
          signal: this.#takeController.signal,
        })
        // Measure only if the previous fetch was full. Otherwise this fetch may have waited for new messages to be
        // published, which would distort both measurements.
        if (wasFull && messages.length > 0) this.tuner.recordTake(performance.now() - start, queues.held === 0)
        wasFull = messages.length === capacity && !isReserved
        isIdle = messages.length === 0 && queues.held === 0
        failures = 0
        if (messages.length > 0) admit(messages)
        if (isReserved) this.#endReservation(messages.length > 0)
      } catch (error) {
        this.#endReservation(false)
        if (calls.handleError(error) && !stop.aborted) await calls.backOff(failures++)
      }
    }
    this.#endReservation(false)
  }

  interrupt(): void {
    if (this.#options.stop.aborted) return
    this.#takeController.abort(null)
    this.#takeController = new AbortController()
  }

  /** Called periodically with the number of consumers in the group. May enlarge the buffer, or return messages. */
  review(consumers: number, now: number): void {
    if (this.#options.stop.aborted) return
    if (!this.#isShared) return this.#widen(now)
    if (consumers > 1) this.#putBackStalled(now)
    this.putBackOverdue()
  }

  putBackOverdue(): void {
    const { overdue = 0 } = this.#options.lease
    if (overdue > 0) this.#putBackWaiting(({ message }) => message.position <= overdue)
  }

  /** Called whenever the handling of a message starts. */
  markServed(): void {
    this.#unservedSince = null
  }

  /**
   * Called when a handler slot is free and no message is ready. Returns true in on-demand mode, in which the slot stays
   * reserved for the next fetch. `release` is then called after the fetch.
   */
  reserve(release: () => void): boolean {
    if (this.#onDemandSince === null || this.#releaseReservation !== null) return false
    if (performance.now() - this.#onDemandSince < quickHandlerMs) this.#onDemandSince = null
    else this.#releaseReservation = release
    this.#wakeup.wake()
    return this.#releaseReservation !== null
  }

  /** Wakes the fetch loop if there is space now. It is called for every message. */
  refill(): void {
    if (this.#waitingSince !== null && this.#capacity > 0) this.#wakeup.wake()
  }

  #endReservation(hasFound: boolean): void {
    const release = this.#releaseReservation
    if (release === null) return
    this.#releaseReservation = null
    this.#onDemandSince = hasFound ? performance.now() : null
    release()
    this.refill()
  }

  #widen(now: number): void {
    const { queues, limits, prefetch, dispatcher } = this.#options
    if (queues.held <= this.tuner.size / 2) this.#widenedSize = 0
    if (prefetch !== undefined || queues.hasReady || dispatcher.isBusy || now - (this.#waitingSince ?? now) < stallMs) return
    // A fetch starts only when half of the buffer is free, so the size must be at least twice the held messages.
    this.#widenedSize = Math.min(limits.prefetchMax, queues.held * 4)
    this.refill()
  }

  #putBackStalled(now: number): void {
    const { queues, dispatcher } = this.#options
    this.#unservedSince = queues.hasReady && dispatcher.isBusy ? (this.#unservedSince ?? now) : null
    if (this.#unservedSince === null || now - this.#unservedSince < stallMs) return
    this.#onDemandSince = this.#unservedSince
    this.interrupt()
    // Keep an interrupted message for which an earlier crash is already recorded. Returning it would record a second
    // crash without running the handler. A third crash could then turn the message into a dead letter.
    this.#putBackWaiting(({ interrupted, crashes }) => !interrupted || crashes === 0)
  }

  #putBackWaiting(shouldPutBack: (item: QueuedItem) => boolean): void {
    const { queues, calls } = this.#options
    const waiting: KeyBatch[] = []
    while (queues.hasReady) waiting.push(...queues.take(1))
    for (const taken of waiting) {
      if (taken.items.every(shouldPutBack)) detach(calls.track(this.#putBack(taken)))
      else queues.putBack(taken)
    }
  }

  async #putBack(taken: KeyBatch): Promise<void> {
    const { lease, queues, calls } = this.#options
    const [item] = taken.items as [QueuedItem]
    await calls.retry(() => lease.putBack(item.message, attemptCountsOf(item), 0))
    queues.finish(taken)
    this.refill()
  }

  /**
   * The number of messages to fetch now. It is 0 until half of the buffer is free, because many small fetches cost the
   * engine more than a few large fetches.
   *
   * For messages without a key, the buffer holds only as many waiting messages as the handlers finish during one fetch.
   * With slow handlers, no messages wait, and a single free handler slot justifies a fetch.
   */
  get #capacity(): number {
    const { queues, limits } = this.#options
    if (this.#onDemandSince !== null) return 0
    const size = Math.max(this.tuner.size, queues.bodyCharacters < limits.prefetchBytesMax ? this.#widenedSize : 0)
    const capacity = Math.min(size - queues.held, takeMessagesMax)
    const worthTaking = this.#isShared ? Math.max(1, (size - this.#prefetchMin) / 2) : size / 2
    return capacity >= Math.min(worthTaking, takeMessagesMax) ? capacity : 0
  }
}
