/**
 * Consuming one partition under one lease: take, hand out, try again, give up,
 * acknowledge.
 *
 * - Messages of a key are handled one after the other, in order; one that fails
 *   is tried again in its place, after a pause, and only its key waits. Messages
 *   without a key wait for nobody; one that fails goes back to the engine, for
 *   whoever is free after the pause.
 * - What is done is acknowledged as soon as the last acknowledgement is through.
 * - Every try but the first is on record before the handler runs; of the first
 *   the engine knows that it gave the message out. So a message that kills its
 *   process runs out of tries like any other.
 * - A try that finds the database of its inbox away does not count.
 * - After its last try a message becomes a dead letter (`#deadLetter`), durably;
 *   its key goes on.
 * - When the lease is lost, nothing more is started, and nothing acknowledged.
 *   Its handlers have `leaseTtlMs` to end; then the partition goes on without them.
 *
 * States: running → stopped (handlers finish, the lease is given back)
 *                 → lost (handlers are told by their signal).
 */
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { type DiagnosticEvents, publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { type DeathReason, type QueueMessage, sharedPartition, type Tries } from '../contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import type { Startable, StartResult } from './dispatcher.ts'
import { outageErrors, deathReasonOf, Unprocessable } from './handler-failure.ts'
import { HandlerDelivery, HandlerCall } from './handler-call.ts'
import { Handover } from './handover.ts'
import { Prefetcher } from './prefetcher.ts'
import { isFenced, type LeaseRenewal, startLeaseRenewal } from './lease-renewal.ts'
import { type LaneItem, laneItemOf, itemsOf, KeyLanes, type LaneBatch, attemptCountsOf } from './key-lanes.ts'
import { LeaseCalls } from './lease-calls.ts'
import type { PartitionConsumerOptions } from './partition-options.ts'
import { statusWriterFor } from '../status/status-writer.ts'

const partitionLostError = (): HeadraceError =>
  new HeadraceError('lease-lost', 'The partition of this message was lost: another consumer has it.')

export class PartitionConsumer implements Startable {
  readonly #options: PartitionConsumerOptions
  readonly #lanes = new KeyLanes()
  readonly #prefetcher: Prefetcher
  /** While it takes messages and starts handlers. */
  readonly #fetchLifetime = new Lifetime()
  /** Until the lease is lost. */
  readonly #leaseLifetime = new Lifetime(partitionLostError)
  readonly #running = new Map<Promise<void>, readonly LaneBatch[]>()
  readonly #calls: LeaseCalls
  readonly #renewal: LeaseRenewal
  /** Tries that found the database of their inbox away, since a message was handled last. */
  #outageAttempts = 0
  readonly #handover = new Handover({
    runningCalls: () => [...this.#running.keys()],
    hasReady: () => this.#lanes.hasReady,
    isBusy: () => this.#options.dispatcher.isBusy,
    resume: () => this.#options.dispatcher.markReady(this),
    stop: () => this.stop(),
  })

  constructor(options: PartitionConsumerOptions) {
    this.#options = options
    const { lease, limits, prefetch, dispatcher, random, onError } = options
    const stop = this.#fetchLifetime.signal
    const onLost = (): void => this.#markLost()
    this.#calls = new LeaseCalls({ lease, limits, random, stop, lost: this.#leaseLifetime.signal, onLost, onError })
    this.#prefetcher = new Prefetcher({ lease, limits, prefetch, dispatcher, lanes: this.#lanes, calls: this.#calls, stop })
    this.#renewal = startLeaseRenewal(lease, limits.leaseTtlMs, onLost, () => dispatcher.markReady(this))
    lease.lost.addEventListener('abort', onLost)
    if (lease.lost.aborted) onLost()
  }

  get partition(): number {
    return this.#options.lease.partition
  }

  get isLost(): boolean {
    return this.#leaseLifetime.isClosed
  }

  /** Of too many partitions, those with the highest number go. */
  get releasePriority(): number {
    if (this.isStopped || this.#handover.isDraining) return 1
    return this.#handover.isPostponed ? -1 : 0
  }

  get state(): {
    readonly partition: number
    readonly epoch: number
    readonly held: number
    readonly parked: number
    readonly prefetch: number
  } {
    const { lease } = this.#options
    return {
      partition: lease.partition,
      epoch: lease.epoch,
      held: this.#lanes.held,
      parked: this.#lanes.parked,
      prefetch: this.#prefetcher.tuner.size,
    }
  }

  /** Until the lease is given back, also a lost one: it may still keep others out. */
  async run(): Promise<void> {
    this.#publishEvent('leased', 0, null)
    try {
      await this.#prefetcher.run((messages) => this.#admit(messages))
      await this.#drain()
      await this.#calls.settled()
      await this.#options.lease.release().catch(() => {})
    } finally {
      this.#renewal.stop()
    }
  }

  /** Of a run that is over: resolves when none of its handlers runs. */
  async waitForHandlers(): Promise<void> {
    await Promise.all(this.#running.keys())
  }

  /** Takes and starts nothing more; `run` then ends. */
  stop(): void {
    this.#fetchLifetime.end()
  }

  /** Tells the handlers that run to give up. */
  abandon(): void {
    this.stop()
    this.#markLost()
  }

  /** Called now and then: how many consumers the group has, and which partitions of this consumer belong to others. */
  review(consumers: number, excess: readonly number[], now: number): void {
    this.#prefetcher.review(consumers, now)
    this.#handover.review(excess.includes(this.partition), now)
    if (excess.length === 0) this.#handover.resetBackoff()
  }

  /** The consumer is paused. */
  interruptFetch(): void {
    this.#prefetcher.interrupt()
  }

  /** Something may go on that was held back by a pause. */
  resumeFetching(): void {
    this.#prefetcher.refill()
  }

  start(): StartResult {
    if (this.isStopped || this.#handover.isDraining || !this.#renewal.isConfirmedHeld) return 'nothing'
    const ready = this.#lanes.take(this.#options.limits.batch)
    if (ready.length === 0) return this.#prefetcher.reserve(this.#startReserved) ? 'running' : 'nothing'
    this.#prefetcher.markServed()
    const taken = this.#options.stragglers.isEmpty ? ready : ready.filter((each) => !this.#parkIfBehindStraggler(each))
    const running = taken.length === 0 ? null : this.#handle(taken)
    if (running === null) {
      this.#prefetcher.refill()
      return 'ended'
    }
    const call = running.finally(() => {
      this.#running.delete(call)
      if (this.#handover.isDraining && this.#running.size === 0) this.stop()
      this.#options.dispatcher.releaseSlot()
      this.#prefetcher.refill()
    })
    this.#running.set(call, taken)
    return 'running'
  }

  /** In the place that was kept free for a take. */
  readonly #startReserved = (): void => {
    const { dispatcher } = this.#options
    if (dispatcher.paused || !this.#lanes.hasReady || this.start() !== 'running') dispatcher.releaseSlot()
    dispatcher.markReady(this)
  }

  get #isShared(): boolean {
    return this.#options.lease.partition === sharedPartition
  }

  /** It takes nothing more. */
  get isStopped(): boolean {
    return this.#fetchLifetime.isClosed
  }

  /** Waits for the handlers; for those of a lost lease only as long as for a consumer that died. */
  async #drain(): Promise<void> {
    const { limits, engineLifetime, stragglers } = this.#options
    const drained = deferred<void>()
    detach(this.waitForHandlers().finally(drained.resolve))
    let cancel = (): void => {}
    const unregister = this.#leaseLifetime.onClose(() => {
      cancel = engineLifetime.after(limits.leaseTtlMs, 'idle', drained.resolve)
    })
    await drained.promise
    unregister()
    cancel()
    for (const [call, taken] of this.#running) stragglers.add(call, taken)
  }

  #parkIfBehindStraggler(taken: LaneBatch): boolean {
    const waits = this.#options.stragglers.deferIfRunning(taken, () => this.#resume(taken))
    if (waits) this.#lanes.park(taken)
    return waits
  }

  #admit(messages: readonly QueueMessage[]): void {
    const { topic, lease, limits } = this.#options
    const writerOptions = { ...limits, topic, group: lease.group, renewal: this.#renewal }
    for (const message of messages) this.#lanes.push(laneItemOf(message, statusWriterFor(writerOptions, message)))
    this.#options.dispatcher.markReady(this)
  }

  /** Null when it is over: a handler without a promise costs none. */
  #handle(taken: readonly LaneBatch[]): Promise<void> | null {
    const items = itemsOf(taken)
    const [first] = items as [LaneItem]
    if (first.malformed !== null) return this.#deadLetter(taken, { code: 'message-malformed', message: first.malformed, attempts: 0 })
    if (first.interrupted || first.crashes > 1) return this.#handleAfterCrash(taken as [LaneBatch], first)
    return this.#callHandler(taken, items)
  }

  #callHandler(taken: readonly LaneBatch[], items: readonly LaneItem[]): Promise<void> | null {
    const { limits, topic, lease, handler, engineLifetime } = this.#options
    const call = new HandlerCall(limits.handlerTimeoutMs, this.#leaseLifetime.signal, engineLifetime)
    let returned: unknown
    let running: Promise<unknown> | null
    try {
      returned = handler(items.map((item) => new HandlerDelivery(topic.name, lease, item, call)))
      // A query runs each time that its `then` is called, so only this one calls it.
      running = isThenable(returned) ? Promise.resolve(returned) : null
    } catch (error) {
      return this.#onFailed(call, taken, items, error)
    }
    if (running === null) return this.#onHandled(call, taken, items, returned)
    return call.withTimeout(running).then(
      (result) => this.#onHandled(call, taken, items, result) ?? undefined,
      (error: unknown) => this.#onFailed(call, taken, items, error),
    )
  }

  /** A consumer died that had this message, perhaps because of it. */
  async #handleAfterCrash(taken: readonly [LaneBatch], item: LaneItem): Promise<void> {
    const { limits, dispatcher } = this.#options
    const [laneBatch] = taken
    const counts = attemptCountsOf(item)
    // Only a try as a suspect tells that it is to blame: before that it may have waited, or run beside the one that is.
    if (item.interrupted && item.crashes > 1 && counts.attempts > limits.retries) {
      const message = `The process of its handler died ${counts.crashes} times.`
      return this.#deadLetter(taken, { code: 'handler-died', message, attempts: counts.attempts })
    }
    const isSuspect = counts.crashes > 1
    if (isSuspect && !dispatcher.admitSuspect(() => this.#resume(laneBatch))) return this.#lanes.park(laneBatch)
    try {
      if (item.interrupted && !(await this.#calls.retry(async () => this.#recordAttempts(laneBatch, item, counts)))) return
      if (!this.isStopped) await this.#callHandler(taken, [item])
    } finally {
      if (isSuspect) dispatcher.releaseSuspect()
    }
  }

  /** Null when nobody follows the messages. */
  #onHandled(call: HandlerCall, taken: readonly LaneBatch[], items: readonly LaneItem[], result: unknown): Promise<void> | null {
    call.end()
    this.#outageAttempts = 0
    this.#options.counts.handled += items.length
    this.#publishEvent('handled', items.length, null, items[0]?.message.publishedAt)
    if (items.some(({ statusWriter }) => statusWriter !== null)) return this.#reportResult(taken, items, result)
    this.#finish(taken)
    return null
  }

  async #reportResult(taken: readonly LaneBatch[], items: readonly LaneItem[], result: unknown): Promise<void> {
    // What a batch returns is the result of none of its messages.
    const messageResult = this.#options.limits.batch === 1 ? result : undefined
    const reportDone = (): Promise<unknown> =>
      Promise.all(items.map(async ({ statusWriter, crashes }) => statusWriter?.writeDone(messageResult, crashes > 0)))
    if (await this.#calls.retry(reportDone)) this.#finish(taken)
  }

  async #onFailed(call: HandlerCall, taken: readonly LaneBatch[], items: readonly LaneItem[], error: unknown): Promise<void> {
    call.end()
    const { limits, counts, random, lease } = this.#options
    if (this.isLost) return
    if (isFenced(error, lease.epoch)) {
      this.#markLost()
      // A database that stays ahead of the queue refuses every lease: somebody must hear of it.
      return this.#options.onError(error)
    }
    // No fault of the message, which goes back with the lease. The other handlers finish.
    if (this.isStopped && HeadraceError.is(error) && error.code === 'queue-closed') return items[0]?.statusWriter?.settled()
    if (HeadraceError.is(error) && outageErrors.has(error)) return this.#waitForDatabase(taken, error)
    const [first] = items as [LaneItem]
    if (items.length > 1) {
      // One of them is to blame: each is tried alone.
      for (const item of items) item.isIsolated = true
      for (const each of taken) this.#lanes.putBack(each)
      this.#options.dispatcher.markReady(this)
      return
    }
    first.attempts += 1
    const [laneBatch] = taken as [LaneBatch]
    if (isInstance(error, Unprocessable) || first.attempts > limits.retries)
      return this.#deadLetter(taken, deathReasonOf(error, first.attempts))
    counts.retried += 1
    this.#publishEvent('retried', 1, deathReasonOf(error, first.attempts).code)
    const pauseMs = backoffMs(first.attempts - 1, limits.retryBaseMs, limits.retryMaxMs, random)
    await first.statusWriter?.settled()
    if (this.#isShared) {
      if (await this.#calls.retry(() => lease.putBack(first.message, first, Math.ceil(pauseMs)))) this.#removeFromLanes(taken)
      return
    }
    // Nobody waits for it but the next try.
    const recorded = this.#calls.record(first)
    this.#lanes.park(laneBatch)
    this.#fetchLifetime.after(pauseMs, 'busy', () => recorded.then((isRecorded) => isRecorded && this.#resume(laneBatch)))
  }

  /** The pause keeps the place of its handler, or a whole backlog would be tried on a database that is away. */
  async #waitForDatabase(taken: readonly LaneBatch[], error: HeadraceError): Promise<void> {
    if (this.#outageAttempts === 0) this.#options.onError(error)
    if (!this.isStopped) await this.#calls.backOff(this.#outageAttempts++)
    for (const each of taken) this.#lanes.putBack(each)
    // They begin again at once, so no review would find them waiting.
    if (!this.isStopped) this.#prefetcher.putBackOverdue()
    this.#options.dispatcher.markReady(this)
  }

  /** False when the message went back to the engine with its tries, and comes again. */
  async #recordAttempts(taken: LaneBatch, item: LaneItem, counts: Tries): Promise<boolean> {
    const isRetained = await this.#options.lease.record([{ message: item.message, ...counts }])
    Object.assign(item, counts, { interrupted: false })
    if (!isRetained) this.#removeFromLanes([taken])
    return isRetained
  }

  #resume(taken: LaneBatch): void {
    this.#lanes.resume(taken)
    this.#prefetcher.refill()
    this.#options.dispatcher.markReady(this)
  }

  async #deadLetter(taken: readonly LaneBatch[], reason: DeathReason): Promise<void> {
    const { lease, counts } = this.#options
    const [{ items }] = taken as [LaneBatch]
    const [{ message, statusWriter }] = items as [LaneItem]
    if (statusWriter !== null && !(await this.#calls.retry(() => statusWriter.writeDead(reason)))) return
    if (!(await this.#calls.retry(() => lease.bury(message, reason)))) return
    counts.dead += 1
    this.#publishEvent('dead', 1, reason.code)
    this.#removeFromLanes(taken)
  }

  #finish(taken: readonly LaneBatch[]): void {
    if (this.isLost) return
    this.#calls.acknowledge(taken.flatMap(({ items }) => items.map(({ message }) => message)))
    this.#removeFromLanes(taken)
  }

  /** Their lanes go on with what is next. */
  #removeFromLanes(taken: readonly LaneBatch[]): void {
    const count = taken.reduce((sum, { items }) => sum + items.length, 0)
    for (const each of taken) this.#lanes.finish(each)
    this.#prefetcher.tuner.recordHandled(count, performance.now())
    if (this.#lanes.hasReady) this.#options.dispatcher.markReady(this)
  }

  #publishEvent(
    event: DiagnosticEvents['headrace:queue']['event'],
    messages: number,
    code: string | null,
    publishedAt: number | null = null,
  ): void {
    const { topic, lease } = this.#options
    publish('headrace:queue', () => ({
      topic: topic.name,
      group: lease.group,
      partition: lease.partition,
      event,
      messages,
      waitMs: publishedAt === null ? null : Math.max(0, Date.now() - publishedAt),
      code,
    }))
  }

  #markLost(): void {
    if (this.isLost) return
    if (!this.isStopped) {
      this.#options.counts.lost += 1
      this.#publishEvent('lost', 0, null)
    }
    this.#renewal.stop()
    this.#fetchLifetime.end()
    this.#leaseLifetime.end()
  }
}
