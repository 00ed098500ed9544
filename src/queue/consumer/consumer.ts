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
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { untilNextTickMs } from '../../std/async/aligned-timer.ts'
import { Dispatcher } from './dispatcher.ts'
import { engineBackoff } from './lease-calls.ts'
import { type ConsumerLimits, consumerLimitTable } from '../options.ts'
import { PartitionConsumer } from './partition-consumer.ts'
import type { BatchHandler, ConsumerCounts } from './partition-options.ts'
import { PartitionAssignment } from './partition-assignment.ts'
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
  readonly #partitionConsumers = new Set<PartitionConsumer>()
  readonly #stragglers = new Stragglers()
  readonly #lifetime = new Lifetime()
  /** Resolves when it is closed, and none of its handlers runs any more. */
  readonly ended: Promise<void>

  constructor(options: ConsumptionOptions) {
    this.#options = options
    this.#dispatcher = new Dispatcher(options.limits.concurrency, this.#lifetime)
    // Messages may come before the engine has said how many consumers there are.
    this.#limitRate(1)
    this.ended = this.#consume()
  }

  /** Starts no handler and takes nothing until `resume`; keeps its partitions. Handlers that run go on. */
  pause(): void {
    this.#dispatcher.pause()
    for (const run of this.#partitionConsumers) run.interruptFetch()
  }

  resume(): void {
    this.#dispatcher.resume()
    for (const run of this.#partitionConsumers) run.resumeFetching()
  }

  stats(): ConsumptionStats {
    const partitions = [...this.#partitionConsumers].map((run) => run.state).sort((a, b) => sortKeyOf(a.partition) - sortKeyOf(b.partition))
    return { ...this.#counts, paused: this.#dispatcher.paused, partitions }
  }

  /**
   * Takes nothing more, waits for the handlers that run (at most
   * `drainTimeoutMs`), acknowledges what is done, and gives the partitions
   * back. What was not begun goes to whoever takes them next.
   */
  close(): Promise<void> {
    return this.#lifetime.close(() => this.#close())
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  async #close(): Promise<void> {
    for (const run of this.#partitionConsumers) run.stop()
    if ((await withTimeout(this.ended, this.#options.limits.drainTimeoutMs)) === timedOut)
      for (const run of this.#partitionConsumers) run.abandon()
  }

  async #consume(): Promise<void> {
    await this.#repeatUntilClosed(async () => {
      // One that is lost has handlers to wait for. Nothing there has an order that two could break.
      const hasShared = [...this.#partitionConsumers].some(({ partition, isLost }) => partition === sharedPartition && !isLost)
      if (!hasShared)
        this.#startPartition(await this.#acquireLease(sharedPartition).catch((error: unknown) => this.#cancelHandoversAndThrow(error)))
      if (!this.#lifetime.isClosed) await this.#rebalance()
    })
    await this.#lifetime.settled()
  }

  /** Again and again until the consumer is closed. */
  async #repeatUntilClosed(rebalance: () => Promise<void>): Promise<void> {
    const { limits, random, onError } = this.#options
    const { baseMs, maxMs } = engineBackoff(limits)
    for (let failures = 0; !this.#lifetime.isClosed; ) {
      let pauseMs: number
      try {
        await rebalance()
        failures = 0
        pauseMs = this.#nextRebalanceDelayMs()
      } catch (error) {
        const failure = headraceErrorOf(error, 'internal')
        if (failure.code === 'queue-closed') return
        onError(failure)
        pauseMs = backoffMs(failures++, baseMs, maxMs, random)
      }
      await pause(pauseMs, this.#lifetime.signal)
    }
  }

  /** Consumers look together where that saves calls. Elsewhere they look apart, as often, so that two seldom ask for one lease at once. */
  #nextRebalanceDelayMs(): number {
    const { topic, limits, random } = this.#options
    return topic.sharing === undefined ? limits.shareEveryMs * (0.5 + random() / 2) : untilNextTickMs(limits.shareEveryMs * 0.75)
  }

  /** Where the engine does not tell what is free, every partition may be. */
  async #readSharing(): Promise<Sharing> {
    const { topic, group } = this.#options
    return topic.sharing?.(group) ?? { consumers: await topic.consumers(group), free: [...Array(topic.partitions).keys()] }
  }

  /** Gives back the partitions that belong to others by now, those with the least to finish first, and takes what is free. */
  async #rebalance(): Promise<void> {
    const { topic, random } = this.#options
    const { consumers: consumerCount, free } = await this.#readSharing().catch((error: unknown) => this.#cancelHandoversAndThrow(error))
    const consumers = Math.max(1, consumerCount)
    this.#limitRate(consumers)
    const assignment = new PartitionAssignment(topic.partitions, consumers)
    const inOrder = [...this.#partitionConsumers].sort((a, b) => a.releasePriority - b.releasePriority || b.state.held - a.state.held)
    const excess = assignment.excess(inOrder.map(({ partition }) => partition))
    const now = performance.now()
    for (const run of inOrder) run.review(consumers, excess, now)
    // As many at once as it may have; then others in the place of those that are taken.
    const first = Math.floor(random() * free.length)
    const untried = new Set([...free.slice(first), ...free.slice(0, first)])
    while (!this.#lifetime.isClosed) {
      const held = [...this.#partitionConsumers].map((run) => run.partition)
      const requested: number[] = []
      for (const partition of untried) {
        if (held.includes(partition) || !assignment.allows([...held, ...requested], partition)) continue
        requested.push(partition)
        untried.delete(partition)
      }
      if (requested.length === 0) return
      // All of them, also when one fails: a lease that came after the end would not be given back.
      const results = await Promise.allSettled(
        requested.map(async (partition) => this.#startPartition(await this.#acquireLease(partition))),
      )
      for (const result of results) if (result.status === 'rejected') throw result.reason
    }
  }

  /** The look has failed, so nobody is known who would take anything over: a partition that was to go goes on. */
  #cancelHandoversAndThrow(error: unknown): never {
    for (const run of this.#partitionConsumers) run.review(1, [], performance.now())
    throw error
  }

  #limitRate(consumers: number): void {
    const { callsPerSecondMax } = this.#options.limits
    if (callsPerSecondMax < consumerLimitTable.callsPerSecondMax.max) this.#dispatcher.setRateLimit(callsPerSecondMax / consumers)
  }

  #acquireLease(partition: number): Promise<QueueLease | null> {
    const { topic, group, limits } = this.#options
    return topic.lease({ group, partition, ttlMs: limits.leaseTtlMs })
  }

  #startPartition(lease: QueueLease | null): void {
    if (lease !== null) detach(this.#lifetime.track(this.#runPartition(lease)))
  }

  async #runPartition(lease: QueueLease): Promise<void> {
    const { topic, limits, prefetch, handler, random, engineLife: engineLifetime, onError } = this.#options
    const run = new PartitionConsumer({
      topic,
      lease,
      limits,
      prefetch,
      handler,
      dispatcher: this.#dispatcher,
      counts: this.#counts,
      stragglers: this.#stragglers,
      random,
      engineLifetime,
      onError,
    })
    this.#partitionConsumers.add(run)
    if (this.#lifetime.isClosed) run.stop()
    try {
      await run.run()
    } finally {
      this.#partitionConsumers.delete(run)
    }
    await run.waitForHandlers()
  }
}

/** The shared partition stands behind the others. */
const sortKeyOf = (partition: number): number => (partition === sharedPartition ? Number.POSITIVE_INFINITY : partition)
