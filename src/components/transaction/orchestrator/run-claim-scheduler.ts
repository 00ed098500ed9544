/**
 * Decides when a process claims runs from the saga log in order to execute them, and how many. There are two kinds of
 * claim:
 * - A regular claim takes runs that are not assigned to any process.
 * - A *sweep* takes runs that the log has already assigned to this process, but that the process does not know about
 *   because a response was lost.
 *
 * Invariants:
 * - A scheduled sweep is never postponed or skipped, however busy the process is. No other process takes over the runs
 *   of a live process.
 * - Runs that are started in this process do not starve the unassigned runs.
 */
import { backoffMs } from '../../../std/async/backoff.ts'
import type { TransactionClock } from '../clock.ts'
import type { SagaLog, StoredRun } from './log-contract.ts'
import type { OrchestratorLimits } from './options.ts'

export interface RunClaimSchedulerDependencies {
  readonly owner: string
  readonly names: readonly string[]
  readonly log: SagaLog
  readonly limits: OrchestratorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  /** The runs that this process is executing, or has queued for execution. */
  readonly localRuns: ReadonlyMap<string, unknown>
  /** Aborts when the orchestrator starts closing. After that, this process takes no more runs from the saga log. */
  readonly closing: AbortSignal
  readonly onClaimed: (run: StoredRun) => void
}

export class RunClaimScheduler {
  readonly #dependencies: RunClaimSchedulerDependencies
  #sweepAt = Number.POSITIVE_INFINITY
  #sweeping: Promise<unknown> | null = null
  #sweepAttempts = 0
  /** The number of runs that have ended in this process since it last claimed unassigned runs from the saga log. */
  #endedCount = 0
  /** True if this process last asked the saga log for unassigned runs and got as many as it requested, so more such runs may be waiting. */
  #mayBeMore = false

  constructor(dependencies: RunClaimSchedulerDependencies) {
    this.#dependencies = dependencies
  }

  get untilSweepMs(): number {
    return Math.max(1, this.#sweepAt - this.#dependencies.clock.now())
  }

  /** True if this process has capacity for another run, and the saga log probably has more runs that are assigned to no process. */
  get canClaimMore(): boolean {
    const { localRuns, limits } = this.#dependencies
    return this.#mayBeMore && localRuns.size < limits.runsMax
  }

  /**
   * The promise of the sweep in flight, or null. It never rejects. A sweep picks up runs that the saga log has assigned
   * to this process without the process knowing. It may also claim again a run that this process has just started,
   * which increases that run's epoch.
   */
  get sweeping(): Promise<unknown> | null {
    return this.#sweeping
  }

  /**
   * Schedules a sweep of the saga log. The saga log may have assigned runs to this process in a response that was lost,
   * and the sweep finds those runs. The delay before the sweep grows exponentially while the saga log keeps failing.
   */
  scheduleSweep(): void {
    const { limits, random } = this.#dependencies
    this.#sweepIn(backoffMs(this.#sweepAttempts, limits.logRetryBaseMs, limits.logRetryMaxMs, random))
    this.#sweepAttempts += 1
  }

  /**
   * Records that a run has ended in this process. This shows that the saga log works, so the backoff between sweeps is
   * reset. A sweep searches for runs that were assigned to this process without its knowledge.
   */
  recordRunEnded(): void {
    this.#sweepAttempts = 0
    this.#endedCount += 1
  }

  /**
   * If a sweep of the saga log is due, picks up the runs that were assigned to this process without its knowledge. Then
   * takes over runs that are assigned to no process. Returns true if more runs may be available immediately. Rethrows
   * errors from the saga log.
   */
  async poll(): Promise<boolean> {
    const { limits, clock, localRuns } = this.#dependencies
    if (clock.now() >= this.#sweepAt) await this.#sweep()
    // Each run that ends frees capacity. While runs that this process started are queued for execution, reserve half of that
    // capacity for runs in the saga log that are assigned to no process.
    const share = Math.min(Math.ceil(this.#endedCount / 2), this.#queueCapacity())
    this.#endedCount = 0
    return this.#claim('', Math.max(limits.runsMax - localRuns.size, share))
  }

  async #sweep(): Promise<void> {
    const { owner, limits, clock } = this.#dependencies
    const capacity = this.#queueCapacity()
    // A write that this process gave up on may still take effect at any later time. So after the saga log has failed once,
    // periodically look for runs that it has assigned to this process without the process knowing.
    this.#sweepAt = clock.now() + (capacity > 0 ? limits.leaseMs : limits.pollMs)
    const sweep = this.#claim(owner, capacity)
    this.#sweeping = sweep.catch(() => undefined)
    try {
      if (await sweep) this.#sweepIn(0)
    } finally {
      this.#sweeping = null
    }
  }

  #sweepIn(ms: number): void {
    this.#sweepAt = Math.min(this.#sweepAt, this.#dependencies.clock.now() + ms)
  }

  /**
   * Returns how many more runs this process can accept. The capacity is the limit for runs that this process starts
   * itself, plus `claimBatchMax`. The runs that this process starts therefore cannot use up all the room for runs that
   * are taken over from the saga log.
   */
  #queueCapacity(): number {
    const { limits, localRuns } = this.#dependencies
    return limits.runsMax + limits.startsMax + limits.claimBatchMax - localRuns.size
  }

  /**
   * Takes over runs that are assigned to the process `from`, or to no process if `from` is empty. Returns true if more
   * such runs may be available.
   */
  async #claim(from: string, capacity: number): Promise<boolean> {
    const { owner, names, log, limits, localRuns, closing, onClaimed } = this.#dependencies
    const limit = Math.min(limits.claimBatchMax, capacity)
    if (limit <= 0 || closing.aborted) return false
    let claimed: StoredRun[]
    try {
      claimed = await log.claim({ owner, from: [from], names, limit, except: from === '' ? [] : [...localRuns.keys()] })
    } catch (error) {
      this.scheduleSweep()
      throw error
    }
    if (from === '') this.#mayBeMore = claimed.length === limit
    for (const run of claimed) onClaimed(run)
    return claimed.length === limit
  }
}
