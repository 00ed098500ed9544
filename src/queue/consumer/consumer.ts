/**
 * A consumer that runs. It has a lease of the shared partition, which is how the
 * others see it, and its share of the ordered ones: now and then it asks how many
 * consumers there are, gives back what it has too much, and takes what it may.
 *
 * States: running ⇄ paused → draining → ended.
 */
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { type QueueLease, type QueueTopic, type Sharing, sharedPartition } from '../contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { detach } from '../../std/async/detach.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { late, within } from '../../std/async/timeout.ts'
import { untilBeatMs } from '../../std/async/aligned-timer.ts'
import { Dispatcher } from './dispatcher.ts'
import { enginePauses } from './lease-calls.ts'
import { type ConsumerLimits, consumerLimitTable } from '../options.ts'
import { PartitionRun } from './partition-consumer.ts'
import type { BatchHandler, ConsumerCounts } from './partition-options.ts'
import { Share } from './partition-assignment.ts'
import { Stragglers } from './stragglers.ts'

export interface ConsumptionStats extends Readonly<ConsumerCounts> {
  readonly paused: boolean
  /** The partitions that this consumer has. `held` wait for the handler or run, `parked` wait for a retry of their key. */
  readonly partitions: readonly {
    readonly partition: number
    readonly epoch: number
    readonly held: number
    readonly parked: number
    readonly prefetch: number
  }[]
}

export interface ConsumptionOptions {
  readonly topic: QueueTopic
  readonly group: string
  readonly limits: ConsumerLimits
  readonly prefetch: number | undefined
  readonly handler: BatchHandler
  readonly random: () => number
  /** Ends when the engine is closed. */
  readonly engineLife: Lifetime
  /** Called with errors that go on: the engine is away, a lease cannot be had. */
  readonly onError: (error: HeadraceError) => void
}

export class Consumption implements AsyncDisposable {
  readonly #options: ConsumptionOptions
  readonly #dispatcher: Dispatcher
  readonly #counts: ConsumerCounts = { handled: 0, retried: 0, dead: 0, lost: 0 }
  readonly #runs = new Set<PartitionRun>()
  readonly #stragglers = new Stragglers()
  readonly #life = new Lifetime()
  /** Resolves when it is closed, and none of its handlers runs any more. */
  readonly ended: Promise<void>

  constructor(options: ConsumptionOptions) {
    this.#options = options
    this.#dispatcher = new Dispatcher(options.limits.concurrency, this.#life)
    // Messages may come before the engine has said how many consumers there are.
    this.#limitRate(1)
    this.ended = this.#consume()
  }

  /** Starts no handler and takes nothing until `resume`; keeps its partitions. Handlers that run go on. */
  pause(): void {
    this.#dispatcher.pause()
    for (const run of this.#runs) run.interrupt()
  }

  resume(): void {
    this.#dispatcher.resume()
    for (const run of this.#runs) run.nudge()
  }

  stats(): ConsumptionStats {
    const partitions = [...this.#runs].map((run) => run.state).sort((a, b) => last(a.partition) - last(b.partition))
    return { ...this.#counts, paused: this.#dispatcher.paused, partitions }
  }

  /**
   * Takes nothing more, waits for the handlers that run (at most
   * `drainTimeoutMs`), acknowledges what is done, and gives the partitions
   * back. What was not begun goes to whoever takes them next.
   */
  close(): Promise<void> {
    return this.#life.close(() => this.#close())
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  async #close(): Promise<void> {
    for (const run of this.#runs) run.stop()
    if ((await within(this.ended, this.#options.limits.drainTimeoutMs)) === late) for (const run of this.#runs) run.abandon()
  }

  async #consume(): Promise<void> {
    await this.#repeat(async () => {
      // One that is lost has handlers to wait for. Nothing there has an order that two could break.
      const hasShared = [...this.#runs].some(({ partition, isLost }) => partition === sharedPartition && !isLost)
      if (!hasShared) this.#begin(await this.#lease(sharedPartition).catch((error: unknown) => this.#keepAll(error)))
      if (!this.#life.isOver) await this.#share()
    })
    await this.#life.settled()
  }

  /** Again and again until the consumer is closed. */
  async #repeat(look: () => Promise<void>): Promise<void> {
    const { limits, random, onError } = this.#options
    const { baseMs, maxMs } = enginePauses(limits)
    for (let failures = 0; !this.#life.isOver; ) {
      let pauseMs: number
      try {
        await look()
        failures = 0
        pauseMs = this.#untilNextLookMs()
      } catch (error) {
        const why = headraceErrorOf(error, 'internal')
        if (why.code === 'queue-closed') return
        onError(why)
        pauseMs = backoffMs(failures++, baseMs, maxMs, random)
      }
      await pause(pauseMs, this.#life.signal)
    }
  }

  /** Consumers look together where that saves calls. Elsewhere they look apart, as often, so that two seldom ask for one lease at once. */
  #untilNextLookMs(): number {
    const { topic, limits, random } = this.#options
    return topic.sharing === undefined ? limits.shareEveryMs * (0.5 + random() / 2) : untilBeatMs(limits.shareEveryMs * 0.75)
  }

  /** Where the engine does not tell what is free, every partition may be. */
  async #sharing(): Promise<Sharing> {
    const { topic, group } = this.#options
    return topic.sharing?.(group) ?? { consumers: await topic.consumers(group), free: [...Array(topic.partitions).keys()] }
  }

  /** Gives back the partitions that belong to others by now, those with the least to finish first, and takes what is free. */
  async #share(): Promise<void> {
    const { topic, random } = this.#options
    const { consumers: counted, free } = await this.#sharing().catch((error: unknown) => this.#keepAll(error))
    const consumers = Math.max(1, counted)
    this.#limitRate(consumers)
    const share = new Share(topic.partitions, consumers)
    const inOrder = [...this.#runs].sort((a, b) => a.readinessToGo - b.readinessToGo || b.state.held - a.state.held)
    const excess = share.excess(inOrder.map(({ partition }) => partition))
    const now = performance.now()
    for (const run of inOrder) run.review(consumers, excess, now)
    // As many at once as it may have; then others in the place of those that are taken.
    const first = Math.floor(random() * free.length)
    const untried = new Set([...free.slice(first), ...free.slice(0, first)])
    while (!this.#life.isOver) {
      const held = [...this.#runs].map((run) => run.partition)
      const asked: number[] = []
      for (const partition of untried) {
        if (held.includes(partition) || !share.allows([...held, ...asked], partition)) continue
        asked.push(partition)
        untried.delete(partition)
      }
      if (asked.length === 0) return
      // All of them, also when one fails: a lease that came after the end would not be given back.
      const answers = await Promise.allSettled(asked.map(async (partition) => this.#begin(await this.#lease(partition))))
      for (const answer of answers) if (answer.status === 'rejected') throw answer.reason
    }
  }

  /** The look has failed, so nobody is known who would take anything over: a partition that was to go goes on. */
  #keepAll(error: unknown): never {
    for (const run of this.#runs) run.review(1, [], performance.now())
    throw error
  }

  #limitRate(consumers: number): void {
    const { callsPerSecondMax } = this.#options.limits
    if (callsPerSecondMax < consumerLimitTable.callsPerSecondMax.max) this.#dispatcher.limit(callsPerSecondMax / consumers)
  }

  #lease(partition: number): Promise<QueueLease | null> {
    const { topic, group, limits } = this.#options
    return topic.lease({ group, partition, ttlMs: limits.leaseTtlMs })
  }

  #begin(lease: QueueLease | null): void {
    if (lease !== null) detach(this.#life.keep(this.#run(lease)))
  }

  async #run(lease: QueueLease): Promise<void> {
    const { topic, limits, prefetch, handler, random, engineLife, onError } = this.#options
    const run = new PartitionRun({
      topic,
      lease,
      limits,
      prefetch,
      handler,
      dispatcher: this.#dispatcher,
      counts: this.#counts,
      stragglers: this.#stragglers,
      random,
      engineLife,
      onError,
    })
    this.#runs.add(run)
    if (this.#life.isOver) run.stop()
    try {
      await run.run()
    } finally {
      this.#runs.delete(run)
    }
    await run.handlersEnded()
  }
}

/** The shared partition stands behind the others. */
const last = (partition: number): number => (partition === sharedPartition ? Number.POSITIVE_INFINITY : partition)
