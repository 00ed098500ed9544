/**
 * A running consumer. It holds a lease on the shared partition, which has the messages without a key. That lease is how
 * the other consumers of the group count it. It also holds its share of the ordered partitions. It periodically queries
 * the number of consumers, releases the partitions that exceed its share, and acquires free partitions up to its share.
 *
 * States: running ⇄ paused → draining → ended.
 */
import { type HeadraceError, headraceErrorOf } from '../../../std/errors/errors.ts'
import { type QueueLease, type QueueTopic, type Sharing, sharedPartition } from '../contract.ts'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { detach } from '../../../std/async/detach.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { timedOut, withTimeout } from '../../../std/async/timeout.ts'
import { untilNextTickMs } from '../../../std/async/aligned-timer.ts'
import { Dispatcher } from './dispatcher.ts'
import { engineBackoff } from './lease-calls.ts'
import { type ConsumerLimits, consumerLimitTable } from '../options.ts'
import { PartitionConsumer } from './partition-consumer.ts'
import type { BatchHandler, ConsumerCounts } from './partition-options.ts'
import { PartitionAssignment } from './partition-assignment.ts'
import { OrphanedHandlers } from './orphaned-handlers.ts'

export interface ConsumptionStats extends Readonly<ConsumerCounts> {
  readonly paused: boolean
  /**
   * The partitions that this consumer has leased. `held` is the number of messages that are waiting for the handler or
   * being handled. `parked` is the number of messages that are waiting for a retry of their key.
   */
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
  /** This lifetime ends when the engine has been closed. */
  readonly engineLife: Lifetime
  /** Called with errors after which the consumer keeps running, such as an unavailable engine or a failure to acquire a lease. */
  readonly onError: (error: HeadraceError) => void
}

export class Consumption implements AsyncDisposable {
  readonly #options: ConsumptionOptions
  readonly #dispatcher: Dispatcher
  readonly #counts: ConsumerCounts = { handled: 0, retried: 0, dead: 0, lost: 0 }
  readonly #partitionConsumers = new Set<PartitionConsumer>()
  readonly #orphans = new OrphanedHandlers()
  readonly #lifetime = new Lifetime()
  /** Resolves when the consumer is closed and all of its handlers have finished. */
  readonly ended: Promise<void>

  constructor(options: ConsumptionOptions) {
    this.#options = options
    this.#dispatcher = new Dispatcher(options.limits.concurrency, this.#lifetime)
    // Assume a single consumer at first, because messages may arrive before the engine has reported the number of consumers.
    this.#limitRate(1)
    this.ended = this.#consume()
  }

  /**
   * Stops fetching messages and starting handlers until `resume` is called. The consumer keeps its partitions, and
   * running handlers continue.
   */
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
   * Stops fetching messages, waits up to `drainTimeoutMs` for running handlers, acknowledges the handled messages, and
   * releases the partitions. Messages whose handler has not started go to the next consumer of their partition.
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
      // Replace a lost lease on the shared partition immediately, even if its handlers are still running. Its messages
      // have no order that two overlapping leases could break.
      const hasShared = [...this.#partitionConsumers].some(({ partition, isLost }) => partition === sharedPartition && !isLost)
      if (!hasShared)
        this.#startPartition(await this.#acquireLease(sharedPartition).catch((error: unknown) => this.#cancelHandoversAndThrow(error)))
      if (!this.#lifetime.isClosed) await this.#rebalance()
    })
    await this.#lifetime.settled()
  }

  /** Backs off after failures. */
  async #repeatUntilClosed(rebalance: () => Promise<void>): Promise<void> {
    const { limits, random, onError } = this.#options
    const { baseMs, maxMs } = engineBackoff(limits)
    for (let failures = 0; !this.#lifetime.isClosed;) {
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

  /**
   * If the engine can combine simultaneous queries, the consumers align their timers to save calls. Otherwise the delay
   * is random with the same average, so that two consumers rarely request the same lease at once.
   */
  #nextRebalanceDelayMs(): number {
    const { topic, limits, random } = this.#options
    return topic.sharing === undefined ? limits.shareEveryMs * (0.5 + random() / 2) : untilNextTickMs(limits.shareEveryMs * 0.75)
  }

  /** If the engine cannot report which partitions are free, every partition is treated as possibly free. */
  async #readSharing(): Promise<Sharing> {
    const { topic, group } = this.#options
    return topic.sharing?.(group) ?? { consumers: await topic.consumers(group), free: [...Array(topic.partitions).keys()] }
  }

  /**
   * Releases the partitions that exceed this consumer's share, starting with the partitions that have the least
   * unfinished work. Then acquires free partitions.
   */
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
    // Request several leases at once, up to this consumer's share. If another consumer holds a partition, request
    // another partition instead.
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
      // Wait for all lease requests even if one fails. A lease that was granted after the consumer has ended would never be released.
      const results = await Promise.allSettled(
        requested.map(async (partition) => this.#startPartition(await this.#acquireLease(partition))),
      )
      for (const result of results) if (result.status === 'rejected') throw result.reason
    }
  }

  /** After a failed engine call, this consumer knows of no other consumer that could take over, so it keeps its partitions. */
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
      orphans: this.#orphans,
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

/** Sorts the shared partition last. */
const sortKeyOf = (partition: number): number => (partition === sharedPartition ? Number.POSITIVE_INFINITY : partition)
