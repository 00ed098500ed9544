/**
 * Taking the messages of one partition from the engine: as many as there is room
 * for in memory, until the consumer stops.
 *
 * - Where slow keys fill the room while handlers are free, it is widened: other
 *   keys may stand behind them.
 * - Messages without a key that find no handler go back, for other consumers. The
 *   intake is then *sparing*: it takes only for a handler that is kept free for it.
 *   They also go back when the engine lets them be held no longer.
 */
import { detach } from '../../std/async/detach.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { type QueueLease, type QueueMessage, sharedPartition } from '../contract.ts'
import type { Dispatcher } from './dispatcher.ts'
import { type LaneItem, type KeyLanes, type LaneBatch, attemptCountsOf } from './key-lanes.ts'
import type { LeaseCalls } from './lease-calls.ts'
import type { ConsumerLimits } from '../options.ts'
import { PrefetchTuner } from './prefetch-tuner.ts'

export interface PrefetcherOptions {
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  /** Messages in memory; undefined finds it by measurement. */
  readonly prefetch: number | undefined
  readonly dispatcher: Dispatcher
  readonly lanes: KeyLanes
  readonly calls: LeaseCalls
  readonly stop: AbortSignal
}

/** How long one take waits for messages, in milliseconds, and how many it gets; then it is asked again. */
const takeWaitMs = 5_000
const takeMessagesMax = 5_000
/** How long it waits when nothing came and nothing is here, in milliseconds: the room stays as it is, and each take costs the engine. */
const idleWaitMs = 3_600_000
/** How long messages wait for a handler, or the intake for room, before something is done about it, in milliseconds. */
const stallMs = 500
/** A handler that is free again within this time ends the sparing, in milliseconds. */
const quickHandlerMs = 100

export class Prefetcher {
  readonly tuner: PrefetchTuner
  readonly #options: PrefetcherOptions
  readonly #isShared: boolean
  readonly #prefetchMin: number
  readonly #wakeup = new Wakeup()
  /** Since when it waits for room; null while it does not. */
  #waitingSince: number | null = null
  /** Ends the take that waits. */
  #takeController = new AbortController()
  /** Messages in memory, where slow keys need more than the tuner finds. */
  #widenedSize = 0
  /** Since when messages were seen to wait, and none has begun. */
  #unservedSince: number | null = null
  /** While it is sparing: when it began to wait for a handler. */
  #onDemandSince: number | null = null
  /** Gives up the handler that is kept free for the next take. */
  #releaseReservation: (() => void) | null = null

  constructor(options: PrefetcherOptions) {
    const { lease, limits, prefetch } = options
    this.#options = options
    this.#isShared = lease.partition === sharedPartition
    // What one consumer has in memory no other can do: without a key, only what can begin at once.
    const factor = this.#isShared ? 1 : 2
    this.#prefetchMin = Math.min(limits.prefetchMax, Math.max(limits.concurrency, limits.batch) * factor)
    this.tuner = new PrefetchTuner({ min: this.#prefetchMin, max: limits.prefetchMax }, prefetch, performance.now())
    options.stop.addEventListener('abort', () => this.#takeController.abort(null))
  }

  async run(admit: (messages: readonly QueueMessage[]) => void): Promise<void> {
    const { lease, limits, dispatcher, lanes, calls, stop } = this.#options
    let wasFull = false
    let isIdle = false
    for (let failures = 0; !stop.aborted; ) {
      const isReserved = this.#releaseReservation !== null
      const capacity = isReserved ? limits.batch : this.#capacity
      if (capacity <= 0 || lanes.parked >= limits.parkedMax || dispatcher.paused) {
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
        // Only a take that need not wait for messages tells what a take costs, and whether it came too late.
        if (wasFull && messages.length > 0) this.tuner.recordTake(performance.now() - start, lanes.held === 0)
        wasFull = messages.length === capacity && !isReserved
        isIdle = messages.length === 0 && lanes.held === 0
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

  /** Ends the take that waits for messages. */
  interrupt(): void {
    if (this.#options.stop.aborted) return
    this.#takeController.abort(null)
    this.#takeController = new AbortController()
  }

  /** Called now and then, with the number of consumers of the group. */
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

  /** A message has begun. Called for each one. */
  markServed(): void {
    this.#unservedSince = null
  }

  /** A handler is free, and no message is here. True when it is to be kept free for a take: `release` is called after that. */
  reserve(release: () => void): boolean {
    if (this.#onDemandSince === null || this.#releaseReservation !== null) return false
    if (performance.now() - this.#onDemandSince < quickHandlerMs) this.#onDemandSince = null
    else this.#releaseReservation = release
    this.#wakeup.wake()
    return this.#releaseReservation !== null
  }

  /** A take that waits for room, or for the end of a pause, may go on. Called for each message. */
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
    const { lanes, limits, prefetch, dispatcher } = this.#options
    if (lanes.held <= this.tuner.size / 2) this.#widenedSize = 0
    if (prefetch !== undefined || lanes.hasReady || dispatcher.isBusy || now - (this.#waitingSince ?? now) < stallMs) return
    // Twice what is worth a take.
    this.#widenedSize = Math.min(limits.prefetchMax, lanes.held * 4)
    this.refill()
  }

  #putBackStalled(now: number): void {
    const { lanes, dispatcher } = this.#options
    this.#unservedSince = lanes.hasReady && dispatcher.isBusy ? (this.#unservedSince ?? now) : null
    if (this.#unservedSince === null || now - this.#unservedSince < stallMs) return
    this.#onDemandSince = this.#unservedSince
    this.interrupt()
    // A second death goes on record only with a try: the next one makes a dead letter.
    this.#putBackWaiting(({ interrupted, crashes }) => !interrupted || crashes === 0)
  }

  #putBackWaiting(shouldPutBack: (item: LaneItem) => boolean): void {
    const { lanes, calls } = this.#options
    const waiting: LaneBatch[] = []
    while (lanes.hasReady) waiting.push(...lanes.take(1))
    for (const taken of waiting) {
      if (taken.items.every(shouldPutBack)) detach(calls.track(this.#putBack(taken)))
      else lanes.putBack(taken)
    }
  }

  async #putBack(taken: LaneBatch): Promise<void> {
    const { lease, lanes, calls } = this.#options
    const [item] = taken.items as [LaneItem]
    await calls.retry(() => lease.putBack(item.message, attemptCountsOf(item), 0))
    lanes.finish(taken)
    this.refill()
  }

  /**
   * Messages to take now. Half of what may wait here is waited for: many small
   * takes cost the engine more than a few large ones. Of messages without a key
   * only those wait that are handled while a take is on its way: where handlers
   * are slow, none, and a handler that is free is worth a take.
   */
  get #capacity(): number {
    const { lanes, limits } = this.#options
    if (this.#onDemandSince !== null) return 0
    const size = Math.max(this.tuner.size, lanes.bodyCharacters < limits.prefetchBytesMax ? this.#widenedSize : 0)
    const capacity = Math.min(size - lanes.held, takeMessagesMax)
    const worthTaking = this.#isShared ? Math.max(1, (size - this.#prefetchMin) / 2) : size / 2
    return capacity >= Math.min(worthTaking, takeMessagesMax) ? capacity : 0
  }
}
