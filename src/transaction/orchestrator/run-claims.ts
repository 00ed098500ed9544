/**
 * When a process asks the log for runs, and for how many. There are two questions:
 * for runs that nobody owns, and the *sweep*, for runs that the log has given to this
 * process without its knowing, since an answer was lost.
 *
 * What must hold:
 * - a sweep that is due is never put off or forgotten, however busy the process is:
 *   nobody else takes the runs of a process that lives;
 * - runs that are started here do not keep those that nobody owns waiting for ever.
 */
import { backoffMs } from '../../std/async/backoff.ts'
import type { TransactionClock } from '../clock.ts'
import type { SagaLog, StoredRun } from './log-contract.ts'
import type { OrchestratorLimits } from './options.ts'

export interface RunClaimsDependencies {
  readonly owner: string
  readonly names: readonly string[]
  readonly log: SagaLog
  readonly limits: OrchestratorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  /** The runs that this process works on, or that wait here for their turn. */
  readonly localRuns: ReadonlyMap<string, unknown>
  /** Aborts when nothing is claimed any more. */
  readonly closing: AbortSignal
  readonly onClaimed: (run: StoredRun) => void
}

export class RunClaims {
  readonly #dependencies: RunClaimsDependencies
  #sweepAt = Number.POSITIVE_INFINITY
  #sweeping: Promise<unknown> | null = null
  #sweepAttempts = 0
  /** Runs that have ended here since the last question for those that nobody owns. */
  #endedCount = 0
  /** The last answer to that question was as long as it could be. */
  #mayBeMore = false

  constructor(dependencies: RunClaimsDependencies) {
    this.#dependencies = dependencies
  }

  get untilSweepMs(): number {
    return Math.max(1, this.#sweepAt - this.#dependencies.clock.now())
  }

  /** A place is free, and runs that nobody owns seem to wait for it. */
  get canClaimMore(): boolean {
    const { localRuns, limits } = this.#dependencies
    return this.#mayBeMore && localRuns.size < limits.runsMax
  }

  /** The sweep that is under way; never rejects. It may bring a run that was started meanwhile, under a higher epoch. */
  get sweeping(): Promise<unknown> | null {
    return this.#sweeping
  }

  /** The log may have given this process runs that it does not know of: it sweeps, later and later while the log fails. */
  scheduleSweep(): void {
    const { limits, random } = this.#dependencies
    this.#sweepIn(backoffMs(this.#sweepAttempts, limits.logRetryBaseMs, limits.logRetryMaxMs, random))
    this.#sweepAttempts += 1
  }

  /** A run has ended here, so the log works. */
  recordRunEnded(): void {
    this.#sweepAttempts = 0
    this.#endedCount += 1
  }

  /** Asks what is due. True when there may be more to take at once. Throws what the log throws. */
  async poll(): Promise<boolean> {
    const { limits, clock, localRuns } = this.#dependencies
    if (clock.now() >= this.#sweepAt) await this.#sweep()
    // While started runs fill the line, every second place that becomes free is for the others.
    const share = Math.min(Math.ceil(this.#endedCount / 2), this.#queueCapacity())
    this.#endedCount = 0
    return this.#claim('', Math.max(limits.runsMax - localRuns.size, share))
  }

  async #sweep(): Promise<void> {
    const { owner, limits, clock } = this.#dependencies
    const capacity = this.#queueCapacity()
    // A write that was given up may take effect at any time, so a log that has failed once is asked now and then.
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

  /** One claim more than starts may fill, so that they cannot take all of it. */
  #queueCapacity(): number {
    const { limits, localRuns } = this.#dependencies
    return limits.runsMax + limits.startsMax + limits.claimBatchMax - localRuns.size
  }

  /** Takes runs of an owner. True when there may be more. */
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
