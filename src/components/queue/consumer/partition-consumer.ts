/**
 * Consumes one partition under one lease: fetches messages, passes them to the handler, and then acknowledges them,
 * retries them or moves them to the dead letters.
 *
 * - Messages with the same key are handled one at a time, in order. A failed message keeps its position and is retried
 *   after a delay, and only its key is blocked.
 * - Messages without a key never wait for other messages. If such a message fails, it is returned to the engine, and
 *   any free consumer retries it after the delay.
 * - Handled messages are acknowledged as soon as the previous acknowledgement has completed.
 * - Every attempt except the first is recorded before the handler runs. For the first attempt, the engine knows that it
 *   delivered the message. So a message that crashes its process uses up its attempts like any other failing message.
 * - An attempt does not count if the inbox's database was unavailable.
 * - After its last attempt, a message is durably moved to the dead letters (`#deadLetter`), and the next message of its
 *   key is handled.
 * - After the lease is lost, no handler is started and no message is acknowledged. Running handlers get `leaseTtlMs` to
 *   finish, and then the partition continues without them.
 *
 *   States: running → stopped (handlers finish, and the lease is released)
 *                   → lost (the handlers' signals are aborted)
 */
import { detach } from '../../../std/async/detach.ts'
import { type DiagnosticEvents, publish } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { isThenable } from '../../../std/async/thenable.ts'
import { type DeathReason, type QueueMessage, sharedPartition, type Tries } from '../contract.ts'
import { backoffMs } from '../../../std/async/backoff.ts'
import { isInstance } from '../../../std/errors/thrown-values.ts'
import type { Startable, StartResult } from './dispatcher.ts'
import { outageErrors, deathReasonOf, Unprocessable } from './handler-failure.ts'
import { HandlerDelivery, HandlerCall } from './handler-call.ts'
import { PartitionHandover } from './partition-handover.ts'
import { Prefetcher } from './prefetcher.ts'
import { isFenced, type LeaseRenewal, startLeaseRenewal } from './lease-renewal.ts'
import { type QueuedItem, queuedItemOf, itemsOf, PerKeyQueues, type KeyBatch, attemptCountsOf } from './per-key-queues.ts'
import { LeaseCalls } from './lease-calls.ts'
import type { PartitionConsumerOptions } from './partition-options.ts'
import { statusWriterFor } from '../status/status-writer.ts'

const partitionLostError = (): HeadraceError =>
  new HeadraceError('lease-lost', 'The partition of this message was lost: another consumer has it.')

export class PartitionConsumer implements Startable {
  readonly #options: PartitionConsumerOptions
  readonly #queues = new PerKeyQueues()
  readonly #prefetcher: Prefetcher
  /** Ends when the partition stops fetching messages and starting handlers. */
  readonly #fetchLifetime = new Lifetime()
  readonly #leaseLifetime = new Lifetime(partitionLostError)
  readonly #running = new Map<Promise<void>, readonly KeyBatch[]>()
  readonly #calls: LeaseCalls
  readonly #renewal: LeaseRenewal
  /** The attempts that failed because the inbox's database was unavailable, since the last success. */
  #outageAttempts = 0
  readonly #handover = new PartitionHandover({
    runningCalls: () => [...this.#running.keys()],
    hasReady: () => this.#queues.hasReady,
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
    this.#prefetcher = new Prefetcher({ lease, limits, prefetch, dispatcher, queues: this.#queues, calls: this.#calls, stop })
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

  /** A consumer with too many partitions first releases those for which this number is highest. */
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
      held: this.#queues.held,
      parked: this.#queues.parked,
      prefetch: this.#prefetcher.tuner.size,
    }
  }

  /** Resolves after the lease has been released. A lost lease is released too, because it may still block others. */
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

  /** Call this only after the partition has stopped. */
  async waitForHandlers(): Promise<void> {
    await Promise.all(this.#running.keys())
  }

  /** Stops fetching messages and starting handlers. `run` then resolves after the partition has drained. */
  stop(): void {
    this.#fetchLifetime.end()
  }

  /** Stops the partition, and aborts the signals of its running handlers. */
  abandon(): void {
    this.stop()
    this.#markLost()
  }

  /** Called periodically with the number of consumers in the group, and the partitions above this consumer's share. */
  review(consumers: number, excess: readonly number[], now: number): void {
    this.#prefetcher.review(consumers, now)
    this.#handover.review(excess.includes(this.partition), now)
    if (excess.length === 0) this.#handover.resetBackoff()
  }

  /** Called when the consumer is paused. */
  interruptFetch(): void {
    this.#prefetcher.interrupt()
  }

  resumeFetching(): void {
    this.#prefetcher.refill()
  }

  start(): StartResult {
    if (this.isStopped || this.#handover.isDraining || !this.#renewal.isConfirmedHeld) return 'nothing'
    const ready = this.#queues.take(this.#options.limits.batch)
    if (ready.length === 0) return this.#prefetcher.reserve(this.#startReserved) ? 'running' : 'nothing'
    this.#prefetcher.markServed()
    const taken = this.#options.orphans.isEmpty ? ready : ready.filter((each) => !this.#parkIfBehindOrphan(each))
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

  /** Starts a handler in the slot that was reserved during a fetch, or releases the slot. */
  readonly #startReserved = (): void => {
    const { dispatcher } = this.#options
    if (dispatcher.paused || !this.#queues.hasReady || this.start() !== 'running') dispatcher.releaseSlot()
    dispatcher.markReady(this)
  }

  get #isShared(): boolean {
    return this.#options.lease.partition === sharedPartition
  }

  get isStopped(): boolean {
    return this.#fetchLifetime.isClosed
  }

  /** If the lease is lost, the wait is limited to `leaseTtlMs`, after which a dead consumer's lease expires too. */
  async #drain(): Promise<void> {
    const { limits, engineLifetime, orphans } = this.#options
    const drained = Promise.withResolvers<void>()
    detach(this.waitForHandlers().finally(drained.resolve))
    let cancel = (): void => {}
    const unregister = this.#leaseLifetime.onClose(() => {
      cancel = engineLifetime.after(limits.leaseTtlMs, 'idle', drained.resolve)
    })
    await drained.promise
    unregister()
    cancel()
    for (const [call, taken] of this.#running) orphans.add(call, taken)
  }

  #parkIfBehindOrphan(taken: KeyBatch): boolean {
    const waits = this.#options.orphans.deferIfRunning(taken, () => this.#resume(taken))
    if (waits) this.#queues.park(taken)
    return waits
  }

  #admit(messages: readonly QueueMessage[]): void {
    const { topic, lease, limits } = this.#options
    const writerOptions = { ...limits, topic, group: lease.group, renewal: this.#renewal }
    for (const message of messages) this.#queues.push(queuedItemOf(message, statusWriterFor(writerOptions, message)))
    this.#options.dispatcher.markReady(this)
  }

  /** Returns null if the handling finished synchronously, so that a synchronous handler does not cost a promise. */
  #handle(taken: readonly KeyBatch[]): Promise<void> | null {
    const items = itemsOf(taken)
    const [first] = items as [QueuedItem]
    if (first.malformed !== null) return this.#deadLetter(taken, { code: 'message-malformed', message: first.malformed, attempts: 0 })
    if (first.interrupted || first.crashes > 1) return this.#handleAfterCrash(taken as [KeyBatch], first)
    return this.#callHandler(taken, items)
  }

  #callHandler(taken: readonly KeyBatch[], items: readonly QueuedItem[]): Promise<void> | null {
    const { limits, topic, lease, handler, engineLifetime } = this.#options
    const call = new HandlerCall(limits.handlerTimeoutMs, this.#leaseLifetime.signal, engineLifetime)
    let returned: unknown
    let running: Promise<unknown> | null
    try {
      returned = handler(items.map((item) => new HandlerDelivery(topic.name, lease, item, call)))
      // Convert the result to a promise exactly once, because a lazy database query runs again each time that its `then` is called.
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

  /** Handles a message that a consumer held when its process died. The message may have caused that crash. */
  async #handleAfterCrash(taken: readonly [KeyBatch], item: QueuedItem): Promise<void> {
    const { limits, dispatcher } = this.#options
    const [keyBatch] = taken
    const counts = attemptCountsOf(item)
    // This message is known to cause the crashes only if the process also crashed while the message was retried alone, as a
    // suspect. In earlier crashes, the message may only have been waiting, or running concurrently with the real cause.
    if (item.interrupted && item.crashes > 1 && counts.attempts > limits.retries) {
      const message = `The process of its handler died ${counts.crashes} times.`
      return this.#deadLetter(taken, { code: 'handler-died', message, attempts: counts.attempts })
    }
    const isSuspect = counts.crashes > 1
    if (isSuspect && !dispatcher.admitSuspect(() => this.#resume(keyBatch))) return this.#queues.park(keyBatch)
    try {
      if (item.interrupted && !(await this.#calls.retry(async () => this.#recordAttempts(keyBatch, item, counts)))) return
      if (!this.isStopped) await this.#callHandler(taken, [item])
      // The next suspect may crash the process. That crash would also count against this message while it is unacknowledged.
      if (isSuspect) await this.#calls.flush()
    } finally {
      if (isSuspect) dispatcher.releaseSuspect()
    }
  }

  /** Returns a promise for storing the results, or null if none of the messages is tracked. */
  #onHandled(call: HandlerCall, taken: readonly KeyBatch[], items: readonly QueuedItem[], result: unknown): Promise<void> | null {
    call.end()
    this.#outageAttempts = 0
    this.#options.counts.handled += items.length
    this.#publishEvent('handled', items.length, null, items[0]?.message.publishedAt)
    if (items.some(({ statusWriter }) => statusWriter !== null)) return this.#reportResult(taken, items, result)
    this.#finish(taken)
    return null
  }

  async #reportResult(taken: readonly KeyBatch[], items: readonly QueuedItem[], result: unknown): Promise<void> {
    // The return value of a handler for several messages is not the result of any of them.
    const messageResult = this.#options.limits.batch === 1 ? result : undefined
    const reportDone = (): Promise<unknown> =>
      Promise.all(items.map(async ({ statusWriter, crashes }) => statusWriter?.writeDone(messageResult, crashes > 0)))
    if (await this.#calls.retry(reportDone)) this.#finish(taken)
  }

  async #onFailed(call: HandlerCall, taken: readonly KeyBatch[], items: readonly QueuedItem[], error: unknown): Promise<void> {
    call.end()
    const { limits, counts, random, lease } = this.#options
    if (this.isLost) return
    if (isFenced(error, lease.epoch)) {
      this.#markLost()
      // Report the error, because a database whose epoch stays ahead of the queue's epoch would refuse every future lease as well.
      return this.#options.onError(error)
    }
    // The queue is closing, so this failure does not count against the message. The message returns to the engine when the lease
    // is released, and the other handlers may finish.
    if (this.isStopped && HeadraceError.is(error) && error.code === 'queue-closed') return items[0]?.statusWriter?.settled()
    if (HeadraceError.is(error) && outageErrors.has(error)) return this.#waitForDatabase(taken, error)
    const [first] = items as [QueuedItem]
    if (items.length > 1) {
      // It is unknown which message made the batch fail, so retry each message alone.
      for (const item of items) item.isIsolated = true
      for (const each of taken) this.#queues.putBack(each)
      this.#options.dispatcher.markReady(this)
      return
    }
    first.attempts += 1
    const [keyBatch] = taken as [KeyBatch]
    if (isInstance(error, Unprocessable) || first.attempts > limits.retries)
      return this.#deadLetter(taken, deathReasonOf(error, first.attempts))
    counts.retried += 1
    this.#publishEvent('retried', 1, deathReasonOf(error, first.attempts).code)
    const pauseMs = backoffMs(first.attempts - 1, limits.retryBaseMs, limits.retryMaxMs, random)
    await first.statusWriter?.settled()
    if (this.#isShared) {
      if (await this.#calls.retry(() => lease.putBack(first.message, first, Math.ceil(pauseMs)))) this.#removeFromQueues(taken)
      return
    }
    // Do not wait here until the failed attempt is recorded. Only the next attempt of this message has to wait for that.
    const recorded = this.#calls.record(first)
    this.#queues.park(keyBatch)
    this.#fetchLifetime.after(pauseMs, 'busy', () => recorded.then((isRecorded) => isRecorded && this.#resume(keyBatch)))
  }

  /**
   * Backs off while the inbox's database is unavailable, and then retries the messages. The handler's slot stays
   * occupied. Otherwise, the whole backlog would be attempted against the unavailable database.
   */
  async #waitForDatabase(taken: readonly KeyBatch[], error: HeadraceError): Promise<void> {
    if (this.#outageAttempts === 0) this.#options.onError(error)
    if (!this.isStopped) await this.#calls.backOff(this.#outageAttempts++)
    for (const each of taken) this.#queues.putBack(each)
    // Return overdue messages now. `review` would never find them waiting, because their next attempt would start immediately.
    if (!this.isStopped) this.#prefetcher.putBackOverdue()
    this.#options.dispatcher.markReady(this)
  }

  /** Returns false if the engine had to requeue the message to record its attempts. It is then redelivered. */
  async #recordAttempts(taken: KeyBatch, item: QueuedItem, counts: Tries): Promise<boolean> {
    const isRetained = await this.#options.lease.record([{ message: item.message, ...counts }])
    Object.assign(item, counts, { interrupted: false })
    if (!isRetained) this.#removeFromQueues([taken])
    return isRetained
  }

  #resume(taken: KeyBatch): void {
    this.#queues.resume(taken)
    this.#prefetcher.refill()
    this.#options.dispatcher.markReady(this)
  }

  async #deadLetter(taken: readonly KeyBatch[], reason: DeathReason): Promise<void> {
    const { lease, counts } = this.#options
    const [{ items }] = taken as [KeyBatch]
    const [{ message, statusWriter }] = items as [QueuedItem]
    if (statusWriter !== null && !(await this.#calls.retry(() => statusWriter.writeDead(reason)))) return
    if (!(await this.#calls.retry(() => lease.bury(message, reason)))) return
    counts.dead += 1
    this.#publishEvent('dead', 1, reason.code)
    this.#removeFromQueues(taken)
  }

  #finish(taken: readonly KeyBatch[]): void {
    if (this.isLost) return
    this.#calls.acknowledge(taken.flatMap(({ items }) => items.map(({ message }) => message)))
    this.#removeFromQueues(taken)
  }

  #removeFromQueues(taken: readonly KeyBatch[]): void {
    const count = taken.reduce((sum, { items }) => sum + items.length, 0)
    for (const each of taken) this.#queues.finish(each)
    this.#prefetcher.tuner.recordHandled(count, performance.now())
    if (this.#queues.hasReady) this.#options.dispatcher.markReady(this)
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
