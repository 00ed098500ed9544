/**
 * Phase 2 of a commit: commits or rolls back the prepared branches of a transaction, according to its decision. The
 * branches are ended concurrently, and each call is retried until its database confirms. The caller may receive its
 * result before phase 2 has finished. If the process dies, recovery ends the remaining branches.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { crashPoint } from '../../../std/crash-point.ts'
import { retry } from '../../../std/async/retry.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import type { TransactionClock } from '../clock.ts'
import type { DecisionCleaner } from './decision-cleaner.ts'
import type { CoordinatorLimits } from './options.ts'
import { SemaphoresByName } from '../../../std/async/semaphore.ts'
import type { Deployment } from './deployment-databases.ts'

export interface PhaseTwoTask {
  readonly gid: string
  readonly verdict: 'commit' | 'abort'
  readonly participants: readonly string[]
  readonly home: string | null
  /** True if the decision is deleted from home after phase 2. Must be false if a commit may still be in flight to home. */
  readonly deleteDecision: boolean
}

export interface PhaseTwoDependencies {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  readonly decisionCleaner: DecisionCleaner
  /** Called when a database that was unavailable responds again. */
  readonly onDatabaseRecovered: () => void
}

export class PhaseTwo {
  readonly #dependencies: PhaseTwoDependencies
  readonly #semaphores: SemaphoresByName
  readonly #lifetime = new Lifetime()
  #unfinished = 0

  constructor(dependencies: PhaseTwoDependencies) {
    this.#dependencies = dependencies
    this.#semaphores = new SemaphoresByName(dependencies.limits.finishCallsMax)
  }

  /** The number of decided transactions that still have an unconfirmed branch, plus the commits whose result is unknown. */
  get unfinished(): number {
    return this.#unfinished
  }

  /** No new database calls are started after this signal has aborted. */
  get stopped(): AbortSignal {
    return this.#lifetime.signal
  }

  /** Resolves when every branch has ended, with true if all ended as decided. Never rejects. */
  finish(task: PhaseTwoTask): Promise<boolean> {
    return this.track(this.#finish(task))
  }

  track<T>(work: Promise<T>): Promise<T> {
    this.#unfinished += 1
    const onSettled = (): void => {
      this.#unfinished -= 1
    }
    work.then(onSettled, onSettled)
    return this.#lifetime.track(work)
  }

  /** Resolves with null if the coordinator stops before `call` succeeds. */
  async retryUntilDone<T>(database: string, call: () => Promise<T>): Promise<T | null> {
    const { clock, limits, random, onDatabaseRecovered } = this.#dependencies
    const semaphore = this.#semaphores.of(database)
    let failed = false
    try {
      const result = await retry(
        () =>
          semaphore.use(() => {
            this.#lifetime.throwIfClosed()
            return call()
          }),
        {
          // A decision must be carried out, so retry after every error. Even a permission error can disappear when an operator
          // grants the missing privilege.
          shouldRetry: () => {
            failed = true
            return true
          },
          signal: this.stopped,
          baseMs: limits.finishBaseMs,
          maxMs: limits.finishMaxMs,
          random,
          pause: (ms, signal) => clock.pause(ms, signal),
        },
      )
      if (failed) onDatabaseRecovered()
      return result
    } catch {
      return null
    }
  }

  /** Recovery also uses this method. Throws only errors after which a retry may succeed. */
  async endBranch(task: PhaseTwoTask, name: string): Promise<'ended' | 'heuristic'> {
    const { deployment } = this.#dependencies
    const { gid, verdict, home } = task
    try {
      const participant = deployment.participant(name)
      await (verdict === 'commit' ? participant.commitPrepared(gid) : participant.rollbackPrepared(gid))
      return 'ended'
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'transaction-heuristic') throw error
      const log = home === null ? undefined : deployment.logs.get(home)
      if (verdict === 'commit') {
        // Cleanup deletes a decision before its commit markers. If the decision is missing too, the missing marker only means
        // that the transaction has finished and was cleaned up.
        return log !== undefined && (await log.decision(gid)) === null ? 'ended' : 'heuristic'
      }
      // This branch has committed, although it should have rolled back. Store the abort decision, so that evidence of the
      // contradiction remains after this process exits.
      await log?.decideAbort(gid, task.participants)
      return 'heuristic'
    }
  }

  /** Stops starting new database calls, and waits for the calls in flight. */
  stop(): Promise<void> {
    return this.#lifetime.close()
  }

  /** Resolves when all transactions have finished phase 2, and all of their results are known. */
  idle(): Promise<void> {
    return this.#lifetime.settled()
  }

  async #finish(task: PhaseTwoTask): Promise<boolean> {
    const ends = await Promise.all(
      task.participants.map(async (name) => {
        const end = await this.retryUntilDone(name, () => this.endBranch(task, name))
        crashPoint('transaction.between-commits')
        return end
      }),
    )
    if (!ends.every((end) => end === 'ended')) return false
    const { gid, home, deleteDecision, participants } = task
    this.#dependencies.decisionCleaner.add({ gid, home: deleteDecision ? home : null, participants })
    return true
  }
}
