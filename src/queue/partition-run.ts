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
 * - After its last try a message becomes a dead letter (`#bury`), durably;
 *   its key goes on.
 * - When the lease is lost, nothing more is started, and nothing acknowledged.
 *
 * States: running → stopped (handlers finish, the lease is given back)
 *                 → lost (handlers are told by their signal).
 */
import { setMaxListeners } from 'node:events'
import { type DiagnosticEvents, tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors.ts'
import { isThenable } from '../std/thenable.ts'
import { type DeathReason, type QueueLease, type QueueMessage, type QueueTopic, sharedPartition, type Tries } from './contract.ts'
import { backoffMs, pause } from '../std/backoff.ts'
import { isInstance } from '../std/thrown.ts'
import type { Dispatcher, Startable, Started } from './dispatch.ts'
import { reasonOf, Unprocessable } from './failure.ts'
import { Handed, HandlerCall } from './handler-call.ts'
import { endsHandler, type KeptLease, keepLease } from './keep-lease.ts'
import { type Item, itemOf, itemsOf, KeyLanes, type Taken } from './key-lanes.ts'
import { LeaseCalls } from './lease-calls.ts'
import type { Delivery } from './message.ts'
import type { ConsumerLimits } from './options.ts'
import { reporterOf } from './status.ts'
import { PrefetchTuner } from './tuning.ts'

export type BatchHandler = (deliveries: readonly Delivery[]) => unknown

/** Counts of a consumer, over all of its partitions. */
export interface ConsumerCounts {
  handled: number
  retried: number
  dead: number
  lost: number
}

export interface RunOptions {
  readonly topic: QueueTopic
  readonly lease: QueueLease
  readonly limits: ConsumerLimits
  /** Messages in memory; undefined finds it by measurement. */
  readonly prefetch: number | undefined
  readonly handler: BatchHandler
  readonly dispatcher: Dispatcher
  readonly counts: ConsumerCounts
  readonly random: () => number
}

/** How long one take waits for messages, in milliseconds, and how many it gets; then it is asked again. */
const takeWaitMs = 5_000
const takeMessagesMax = 5_000

export class PartitionRun implements Startable {
  readonly #options: RunOptions
  readonly #lanes = new KeyLanes()
  readonly #tuner: PrefetchTuner
  readonly #prefetchMin: number
  readonly #stop = new AbortController()
  readonly #lost = new AbortController()
  readonly #running = new Set<Promise<void>>()
  readonly #calls: LeaseCalls
  readonly #kept: KeptLease
  readonly #timers = new Set<NodeJS.Timeout>()
  #wake: (() => void) | null = null

  constructor(options: RunOptions) {
    this.#options = options
    const { lease, limits, prefetch, random } = options
    // What one consumer has in memory no other can do: without a key, only what can begin at once.
    const spare = this.#isShared ? 1 : 2
    this.#prefetchMin = Math.min(limits.prefetchMax, Math.max(limits.concurrency, limits.batch) * spare)
    this.#tuner = new PrefetchTuner({ min: this.#prefetchMin, max: limits.prefetchMax }, prefetch, performance.now())
    // Every handler that runs listens.
    setMaxListeners(0, this.#lost.signal)
    const lose = (): void => this.#lose()
    this.#calls = new LeaseCalls({ lease, limits, random, stop: this.#stop.signal, lost: this.#lost.signal, lose })
    this.#kept = keepLease(lease, limits.leaseTtlMs, lose, () => options.dispatcher.ready(this))
    lease.lost.addEventListener('abort', lose)
    if (lease.lost.aborted) lose()
  }

  get partition(): number {
    return this.#options.lease.partition
  }

  get isLost(): boolean {
    return this.#lost.signal.aborted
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
      prefetch: this.#tuner.size,
    }
  }

  /** Until the lease is lost or `stop` was called, and no handler runs. Also a lost lease is given back: it may still keep others out. */
  async run(): Promise<void> {
    this.#tell('leased', 0, null)
    try {
      await this.#take()
      for (const timer of this.#timers) clearTimeout(timer)
      await Promise.all(this.#running)
      await this.#calls.settled()
      await this.#options.lease.release().catch(() => {})
    } finally {
      this.#kept.stop()
    }
  }

  /** Takes and starts nothing more; `run` then ends. */
  stop(): void {
    this.#stop.abort()
    this.#wake?.()
  }

  /** Tells the handlers that run to give up. */
  abandon(): void {
    this.stop()
    this.#lose()
  }

  /** Something may go on that was held back by a pause. */
  nudge(): void {
    this.#wake?.()
  }

  start(): Started {
    if (this.isOver || !this.#kept.isSure) return 'nothing'
    const taken = this.#lanes.take(this.#options.limits.batch)
    if (taken.length === 0) return 'nothing'
    const running = this.#handle(taken)
    if (running === null) {
      this.#refill()
      return 'ended'
    }
    const call = running.finally(() => {
      this.#running.delete(call)
      this.#options.dispatcher.ended()
      this.#refill()
    })
    this.#running.add(call)
    return 'running'
  }

  get #isShared(): boolean {
    return this.#options.lease.partition === sharedPartition
  }

  /** It takes nothing more. */
  get isOver(): boolean {
    return this.#stop.signal.aborted || this.isLost
  }

  async #take(): Promise<void> {
    const { lease, limits, dispatcher } = this.#options
    let full = false
    for (let failures = 0; !this.isOver; ) {
      const room = this.#room
      if (room <= 0 || this.#lanes.parked >= limits.parkedMax || dispatcher.paused) {
        await new Promise<void>((resolve) => (this.#wake = resolve))
        this.#wake = null
        continue
      }
      const start = performance.now()
      try {
        const messages = await lease.take({
          messagesMax: room,
          bytesMax: limits.prefetchBytesMax,
          waitMs: takeWaitMs,
          signal: this.#stop.signal,
        })
        // Only a take that need not wait for messages tells what a take costs, and whether it came too late.
        if (full && messages.length > 0) this.#tuner.took(performance.now() - start, this.#lanes.held === 0)
        full = messages.length === room
        failures = 0
        this.#admit(messages)
      } catch (error) {
        if (!this.#calls.goesOn(error)) return
        await pause(
          backoffMs(failures++, limits.retryBaseMs, Math.min(limits.retryMaxMs, limits.leaseTtlMs), this.#options.random),
          this.#stop.signal,
        )
      }
    }
  }

  /**
   * Messages to take now. Half of what may wait here is waited for: many small
   * takes cost the engine more than a few large ones. Of messages without a key
   * only those wait that are handled while a take is on its way: where handlers
   * are slow, none, and a handler that is free is worth a take.
   */
  get #room(): number {
    const { size } = this.#tuner
    const room = Math.min(size - this.#lanes.held, takeMessagesMax)
    const enough = this.#isShared ? Math.max(1, (size - this.#prefetchMin) / 2) : size / 2
    return room >= Math.min(enough, takeMessagesMax) ? room : 0
  }

  /** A take that waits for room may have it. */
  #refill(): void {
    if (this.#wake !== null && this.#room > 0) this.#wake()
  }

  #admit(messages: readonly QueueMessage[]): void {
    if (messages.length === 0) return
    const { topic, lease, limits } = this.#options
    const reporting = { ...limits, topic, group: lease.group }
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
    const { limits, topic, lease, handler } = this.#options
    const call = new HandlerCall(limits.handlerTimeoutMs, this.#lost.signal)
    let answer: unknown
    let running: Promise<unknown> | null
    try {
      answer = handler(items.map((item) => new Handed(topic.name, lease, item, call)))
      // A query runs each time that its `then` is called, so only this one calls it.
      running = isThenable(answer) ? Promise.resolve(answer) : null
    } catch (error) {
      return this.#failed(taken, items, error)
    }
    if (running === null) return this.#handled(taken, items, answer)
    return call.within(running).then(
      (result) => this.#handled(taken, items, result) ?? undefined,
      (error: unknown) => this.#failed(taken, items, error),
    )
  }

  /** A consumer died that had this message, perhaps because of it. */
  async #handleAfterCrash(taken: readonly [Taken], item: Item): Promise<void> {
    const { limits, dispatcher } = this.#options
    const [only] = taken
    const died = item.interrupted ? 1 : 0
    const tries = { attempts: item.attempts + died, crashes: item.crashes + died }
    // Whether its first try had begun is not known: it gets one that surely does.
    if (item.attempts > 0 && tries.attempts > limits.retries) {
      const message = `The process of its handler died ${tries.crashes} times.`
      return this.#bury(taken, { code: 'handler-died', message, attempts: tries.attempts })
    }
    const isSuspect = tries.crashes > 1
    if (isSuspect && !dispatcher.admitSuspect(() => this.#resume(only))) return this.#lanes.park(only)
    try {
      if (died > 0 && !(await this.#calls.insist(async () => this.#recorded(only, item, tries)))) return
      await this.#try(taken, [item])
    } finally {
      if (isSuspect) dispatcher.suspectEnded()
    }
  }

  /** Null when nobody follows the messages. */
  #handled(taken: readonly Taken[], items: readonly Item[], result: unknown): Promise<void> | null {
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

  async #failed(taken: readonly Taken[], items: readonly Item[], error: unknown): Promise<void> {
    const { limits, counts, random, lease } = this.#options
    if (this.isLost || endsHandler(error, lease.epoch, this.#stop.signal.aborted)) return this.#lose()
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
    const timer = setTimeout(() => {
      this.#timers.delete(timer)
      void recorded.then((isRecorded) => isRecorded && this.#resume(only))
    }, pauseMs)
    this.#timers.add(timer)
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
    this.#wake?.()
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
    this.#tuner.handled(count, performance.now())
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
    if (!this.#stop.signal.aborted) {
      this.#options.counts.lost += 1
      this.#tell('lost', 0, null)
    }
    this.#lost.abort(new HeadraceError('lease-lost', 'The partition of this message was lost: another consumer has it.'))
    this.#stop.abort()
    this.#wake?.()
  }
}
