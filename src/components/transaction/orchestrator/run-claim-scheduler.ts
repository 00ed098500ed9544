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
  /** Aborts when the orchestrator starts closing. No more runs are claimed after that. */
  readonly closing: AbortSignal
  readonly onClaimed: (run: StoredRun) => void
}

export class RunClaimScheduler {
  readonly #dependencies: RunClaimSchedulerDependencies
  #sweepAt = Number.POSITIVE_INFINITY
  #sweeping: Promise<unknown> | null = null
  #sweepAttempts = 0
  /** The runs that have ended in this process since the last regular claim. */
  #endedCount = 0
  /** True if the last regular claim got as many runs as it requested. */
  #mayBeMore = false

  constructor(dependencies: RunClaimSchedulerDependencies) {
    this.#dependencies = dependencies
  }

  get untilSweepMs(): number {
    return Math.max(1, this.#sweepAt - this.#dependencies.clock.now())
  }

  /** True if this process has capacity, and the log probably has more unassigned runs. */
  get canClaimMore(): boolean {
    const { localRuns, limits } = this.#dependencies
    return this.#mayBeMore && localRuns.size < limits.runsMax
  }

  /**
   * The sweep in flight, which never rejects. It may also claim again a run that this process has just started, which
   * increases that run's epoch.
   */
  get sweeping(): Promise<unknown> | null {
    return this.#sweeping
  }

  /** The delay before the sweep grows exponentially while the log keeps failing. */
  scheduleSweep(): void {
    const { limits, random } = this.#dependencies
    this.#sweepIn(backoffMs(this.#sweepAttempts, limits.logRetryBaseMs, limits.logRetryMaxMs, random))
    this.#sweepAttempts += 1
  }

  /** An ended run shows that the log works, so the backoff between sweeps is reset. */
  recordRunEnded(): void {
    this.#sweepAttempts = 0
    this.#endedCount += 1
  }

  /**
   * Makes a sweep if one is due, and then a regular claim. Returns true if more runs may be available immediately.
   * Rethrows errors from the log.
   */
  async poll(): Promise<boolean> {
    const { limits, clock, localRuns } = this.#dependencies
    if (clock.now() >= this.#sweepAt) await this.#sweep()
    // While runs that this process started are queued, reserve half of the freed capacity for unassigned runs.
    const share = Math.min(Math.ceil(this.#endedCount / 2), this.#queueCapacity())
    this.#endedCount = 0
    return this.#claim('', Math.max(limits.runsMax - localRuns.size, share))
  }

  async #sweep(): Promise<void> {
    const { owner, limits, clock } = this.#dependencies
    const capacity = this.#queueCapacity()
    // A write that this process gave up on may take effect at any later time, so sweeps repeat after the first failure.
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
   * The capacity is the limit for runs that this process starts, plus `claimBatchMax`. Those runs therefore cannot use
   * up all the room for claimed runs.
   */
  #queueCapacity(): number {
    const { limits, localRuns } = this.#dependencies
    return limits.runsMax + limits.startsMax + limits.claimBatchMax - localRuns.size
  }

  /** An empty `from` stands for the unassigned runs. Returns true if more runs may be available. */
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
