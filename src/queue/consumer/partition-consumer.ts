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
 * - After its last try a message becomes a dead letter (`#bury`), durably;
 *   its key goes on.
 * - When the lease is lost, nothing more is started, and nothing acknowledged.
 *   Its handlers have `leaseTtlMs` to end; then the partition goes on without them.
 *
 * States: running → stopped (handlers finish, the lease is given back)
 *                 → lost (handlers are told by their signal).
 */
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { type DiagnosticEvents, tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { type DeathReason, type QueueMessage, sharedPartition, type Tries } from '../contract.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import type { Startable, Started } from './dispatcher.ts'
import { outages, reasonOf, Unprocessable } from './handler-failure.ts'
import { Handed, HandlerCall } from './handler-call.ts'
import { Handover } from './handover.ts'
import { Intake } from './prefetcher.ts'
import { isFenced, type KeptLease, keepLease } from './lease-renewal.ts'
import { type Item, itemOf, itemsOf, KeyLanes, type Taken, triesOf } from './key-lanes.ts'
import { LeaseCalls } from './lease-calls.ts'
import type { RunOptions } from './partition-options.ts'
import { reporterOf } from '../status/status-writer.ts'

const partitionLost = (): HeadraceError =>
  new HeadraceError('lease-lost', 'The partition of this message was lost: another consumer has it.')

export class PartitionRun implements Startable {
  readonly #options: RunOptions
  readonly #lanes = new KeyLanes()
  readonly #intake: Intake
  /** While it takes messages and starts handlers. */
  readonly #taking = new Lifetime()
  /** Until the lease is lost. */
  readonly #holding = new Lifetime(partitionLost)
  readonly #running = new Map<Promise<void>, readonly Taken[]>()
  readonly #calls: LeaseCalls
  readonly #kept: KeptLease
  /** Tries that found the database of their inbox away, since a message was handled last. */
  #outageTries = 0
  readonly #handover = new Handover({
    calls: () => [...this.#running.keys()],
    hasReady: () => this.#lanes.hasReady,
    isBusy: () => this.#options.dispatcher.isBusy,
    goOn: () => this.#options.dispatcher.ready(this),
    stop: () => this.stop(),
  })

  constructor(options: RunOptions) {
    this.#options = options
    const { lease, limits, prefetch, dispatcher, random, onError } = options
    const stop = this.#taking.signal
    const lose = (): void => this.#lose()
    this.#calls = new LeaseCalls({ lease, limits, random, stop, lost: this.#holding.signal, lose, onError })
    this.#intake = new Intake({ lease, limits, prefetch, dispatcher, lanes: this.#lanes, calls: this.#calls, stop })
    this.#kept = keepLease(lease, limits.leaseTtlMs, lose, () => dispatcher.ready(this))
    lease.lost.addEventListener('abort', lose)
    if (lease.lost.aborted) lose()
  }

  get partition(): number {
    return this.#options.lease.partition
  }

  get isLost(): boolean {
    return this.#holding.isOver
  }

  /** Of too many partitions, those with the highest number go. */
  get readinessToGo(): number {
    if (this.isOver || this.#handover.isLeaving) return 1
    return this.#handover.isStaying ? -1 : 0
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
      prefetch: this.#intake.tuner.size,
    }
  }

  /** Until the lease is given back, also a lost one: it may still keep others out. */
  async run(): Promise<void> {
    this.#tell('leased', 0, null)
    try {
      await this.#intake.run((messages) => this.#admit(messages))
      await this.#drain()
      await this.#calls.settled()
      await this.#options.lease.release().catch(() => {})
    } finally {
      this.#kept.stop()
    }
  }

  /** Of a run that is over: resolves when none of its handlers runs. */
  async handlersEnded(): Promise<void> {
    await Promise.all(this.#running.keys())
  }

  /** Takes and starts nothing more; `run` then ends. */
  stop(): void {
    this.#taking.end()
  }

  /** Tells the handlers that run to give up. */
  abandon(): void {
    this.stop()
    this.#lose()
  }

  /** Called now and then: how many consumers the group has, and which partitions of this consumer belong to others. */
  review(consumers: number, excess: readonly number[], now: number): void {
    this.#intake.review(consumers, now)
    this.#handover.review(excess.includes(this.partition), now)
    if (excess.length === 0) this.#handover.forgetStays()
  }

  /** The consumer is paused. */
  interrupt(): void {
    this.#intake.interrupt()
  }

  /** Something may go on that was held back by a pause. */
  nudge(): void {
    this.#intake.refill()
  }

  start(): Started {
    if (this.isOver || this.#handover.isLeaving || !this.#kept.isSure) return 'nothing'
    const ready = this.#lanes.take(this.#options.limits.batch)
    if (ready.length === 0) return this.#intake.reserve(this.#startReserved) ? 'running' : 'nothing'
    this.#intake.served()
    const taken = this.#options.stragglers.isEmpty ? ready : ready.filter((each) => !this.#parksBehindStraggler(each))
    const running = taken.length === 0 ? null : this.#handle(taken)
    if (running === null) {
      this.#intake.refill()
      return 'ended'
    }
    const call = running.finally(() => {
      this.#running.delete(call)
      if (this.#handover.isLeaving && this.#running.size === 0) this.stop()
      this.#options.dispatcher.ended()
      this.#intake.refill()
    })
    this.#running.set(call, taken)
    return 'running'
  }

  /** In the place that was kept free for a take. */
  readonly #startReserved = (): void => {
    const { dispatcher } = this.#options
    if (dispatcher.paused || !this.#lanes.hasReady || this.start() !== 'running') dispatcher.ended()
    dispatcher.ready(this)
  }

  get #isShared(): boolean {
    return this.#options.lease.partition === sharedPartition
  }

  /** It takes nothing more. */
  get isOver(): boolean {
    return this.#taking.isOver
  }

  /** Waits for the handlers; for those of a lost lease only as long as for a consumer that died. */
  async #drain(): Promise<void> {
    const { limits, engineLife, stragglers } = this.#options
    const drained = deferred<void>()
    detach(this.handlersEnded().finally(drained.resolve))
    let cancel = (): void => {}
    const forget = this.#holding.atClose(() => {
      cancel = engineLife.after(limits.leaseTtlMs, 'idle', drained.resolve)
    })
    await drained.promise
    forget()
    cancel()
    for (const [call, taken] of this.#running) stragglers.add(call, taken)
  }

  #parksBehindStraggler(taken: Taken): boolean {
    const waits = this.#options.stragglers.holdsBack(taken, () => this.#resume(taken))
    if (waits) this.#lanes.park(taken)
    return waits
  }

  #admit(messages: readonly QueueMessage[]): void {
    const { topic, lease, limits } = this.#options
    const reporting = { ...limits, topic, group: lease.group, kept: this.#kept }
    for (const message of messages) this.#lanes.push(itemOf(message, reporterOf(reporting, message)))
    this.#options.dispatcher.ready(this)
  }

  /** Null when it is over: a handler without a promise costs none. */
  #handle(taken: readonly Taken[]): Promise<void> | null {
    const items = itemsOf(taken)
    const [first] = items as [Item]
    if (first.malformed !== null) return this.#bury(taken, { code: 'message-malformed', message: first.malformed, attempts: 0 })
    if (first.interrupted || first.crashes > 1) return this.#handleAfterCrash(taken as [Taken], first)
    return this.#try(taken, items)
  }

  #try(taken: readonly Taken[], items: readonly Item[]): Promise<void> | null {
    const { limits, topic, lease, handler, engineLife } = this.#options
    const call = new HandlerCall(limits.handlerTimeoutMs, this.#holding.signal, engineLife)
    let answer: unknown
    let running: Promise<unknown> | null
    try {
      answer = handler(items.map((item) => new Handed(topic.name, lease, item, call)))
      // A query runs each time that its `then` is called, so only this one calls it.
      running = isThenable(answer) ? Promise.resolve(answer) : null
    } catch (error) {
      return this.#failed(call, taken, items, error)
    }
    if (running === null) return this.#handled(call, taken, items, answer)
    return call.within(running).then(
      (result) => this.#handled(call, taken, items, result) ?? undefined,
      (error: unknown) => this.#failed(call, taken, items, error),
    )
  }

  /** A consumer died that had this message, perhaps because of it. */
  async #handleAfterCrash(taken: readonly [Taken], item: Item): Promise<void> {
    const { limits, dispatcher } = this.#options
    const [only] = taken
    const tries = triesOf(item)
    // Only a try as a suspect tells that it is to blame: before that it may have waited, or run beside the one that is.
    if (item.interrupted && item.crashes > 1 && tries.attempts > limits.retries) {
      const message = `The process of its handler died ${tries.crashes} times.`
      return this.#bury(taken, { code: 'handler-died', message, attempts: tries.attempts })
    }
    const isSuspect = tries.crashes > 1
    if (isSuspect && !dispatcher.admitSuspect(() => this.#resume(only))) return this.#lanes.park(only)
    try {
      if (item.interrupted && !(await this.#calls.insist(async () => this.#recorded(only, item, tries)))) return
      if (!this.isOver) await this.#try(taken, [item])
    } finally {
      if (isSuspect) dispatcher.suspectEnded()
    }
  }

  /** Null when nobody follows the messages. */
  #handled(call: HandlerCall, taken: readonly Taken[], items: readonly Item[], result: unknown): Promise<void> | null {
    call.end()
    this.#outageTries = 0
    this.#options.counts.handled += items.length
    this.#tell('handled', items.length, null, items[0]?.message.publishedAt)
    if (items.some(({ reporter }) => reporter !== null)) return this.#report(taken, items, result)
    this.#finish(taken)
    return null
  }

  async #report(taken: readonly Taken[], items: readonly Item[], result: unknown): Promise<void> {
    // What a batch returns is the result of none of its messages.
    const own = this.#options.limits.batch === 1 ? result : undefined
    const tell = (): Promise<unknown> => Promise.all(items.map(async ({ reporter, crashes }) => reporter?.done(own, crashes > 0)))
    if (await this.#calls.insist(tell)) this.#finish(taken)
  }

  async #failed(call: HandlerCall, taken: readonly Taken[], items: readonly Item[], error: unknown): Promise<void> {
    call.end()
    const { limits, counts, random, lease } = this.#options
    if (this.isLost) return
    if (isFenced(error, lease.epoch)) {
      this.#lose()
      // A database that stays ahead of the queue refuses every lease: somebody must hear of it.
      return this.#options.onError(error)
    }
    // No fault of the message, which goes back with the lease. The other handlers finish.
    if (this.isOver && HeadraceError.is(error) && error.code === 'queue-closed') return items[0]?.reporter?.settled()
    if (HeadraceError.is(error) && outages.has(error)) return this.#waitForDatabase(taken, error)
    const [first] = items as [Item]
    if (items.length > 1) {
      // One of them is to blame: each is tried alone.
      for (const item of items) item.alone = true
      for (const each of taken) this.#lanes.putBack(each)
      this.#options.dispatcher.ready(this)
      return
    }
    first.attempts += 1
    const [only] = taken as [Taken]
    if (isInstance(error, Unprocessable) || first.attempts > limits.retries) return this.#bury(taken, reasonOf(error, first.attempts))
    counts.retried += 1
    this.#tell('retried', 1, reasonOf(error, first.attempts).code)
    const pauseMs = backoffMs(first.attempts - 1, limits.retryBaseMs, limits.retryMaxMs, random)
    await first.reporter?.settled()
    if (this.#isShared) {
      if (await this.#calls.insist(() => lease.putBack(first.message, first, Math.ceil(pauseMs)))) this.#leave(taken)
      return
    }
    // Nobody waits for it but the next try.
    const recorded = this.#calls.record(first)
    this.#lanes.park(only)
    this.#taking.after(pauseMs, 'busy', () => recorded.then((isRecorded) => isRecorded && this.#resume(only)))
  }

  /** The pause keeps the place of its handler, or a whole backlog would be tried on a database that is away. */
  async #waitForDatabase(taken: readonly Taken[], error: HeadraceError): Promise<void> {
    if (this.#outageTries === 0) this.#options.onError(error)
    if (!this.isOver) await this.#calls.rest(this.#outageTries++)
    for (const each of taken) this.#lanes.putBack(each)
    // They begin again at once, so no review would find them waiting.
    if (!this.isOver) this.#intake.putBackOverdue()
    this.#options.dispatcher.ready(this)
  }

  /** False when the message went back to the engine with its tries, and comes again. */
  async #recorded(taken: Taken, item: Item, tries: Tries): Promise<boolean> {
    const goesOn = await this.#options.lease.record([{ message: item.message, ...tries }])
    Object.assign(item, tries, { interrupted: false })
    if (!goesOn) this.#leave([taken])
    return goesOn
  }

  #resume(taken: Taken): void {
    this.#lanes.resume(taken)
    this.#intake.refill()
    this.#options.dispatcher.ready(this)
  }

  async #bury(taken: readonly Taken[], reason: DeathReason): Promise<void> {
    const { lease, counts } = this.#options
    const [{ items }] = taken as [Taken]
    const [{ message, reporter }] = items as [Item]
    if (reporter !== null && !(await this.#calls.insist(() => reporter.dead(reason)))) return
    if (!(await this.#calls.insist(() => lease.bury(message, reason)))) return
    counts.dead += 1
    this.#tell('dead', 1, reason.code)
    this.#leave(taken)
  }

  #finish(taken: readonly Taken[]): void {
    if (this.isLost) return
    this.#calls.acknowledge(taken.flatMap(({ items }) => items.map(({ message }) => message)))
    this.#leave(taken)
  }

  /** Their lanes go on with what is next. */
  #leave(taken: readonly Taken[]): void {
    const count = taken.reduce((sum, { items }) => sum + items.length, 0)
    for (const each of taken) this.#lanes.finish(each)
    this.#intake.tuner.handled(count, performance.now())
    if (this.#lanes.hasReady) this.#options.dispatcher.ready(this)
  }

  #tell(
    event: DiagnosticEvents['headrace:queue']['event'],
    messages: number,
    code: string | null,
    publishedAt: number | null = null,
  ): void {
    const { topic, lease } = this.#options
    tell('headrace:queue', () => ({
      topic: topic.name,
      group: lease.group,
      partition: lease.partition,
      event,
      messages,
      waitMs: publishedAt === null ? null : Math.max(0, Date.now() - publishedAt),
      code,
    }))
  }

  #lose(): void {
    if (this.isLost) return
    if (!this.isOver) {
      this.#options.counts.lost += 1
      this.#tell('lost', 0, null)
    }
    this.#kept.stop()
    this.#taking.end()
    this.#holding.end()
  }
}
