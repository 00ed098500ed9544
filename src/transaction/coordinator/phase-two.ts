/**
 * Phase 2: ends the prepared branches of a transaction as it was decided, side by
 * side, and repeats each call until its database confirms. The caller may have its
 * answer before that. When the process dies, recovery does the rest.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { retry } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { TransactionClock } from '../clock.ts'
import type { DecisionCleaner } from './decision-cleaner.ts'
import type { CoordinatorLimits } from './options.ts'
import { SemaphoresByName } from '../../std/async/semaphore.ts'
import type { Deployment } from './deployment.ts'

export interface PhaseTwoTask {
  readonly gid: string
  readonly verdict: 'commit' | 'abort'
  readonly participants: readonly string[]
  readonly home: string | null
  /** Whether the decision at home is dropped afterwards. False when a commit may still be on its way there. */
  readonly deleteDecision: boolean
}

export interface PhaseTwoDependencies {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  readonly decisionCleaner: DecisionCleaner
  /** Called when a database answers again that was away. */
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

  /** Decided transactions whose branches have not all confirmed, and commits whose end is not known. */
  get unfinished(): number {
    return this.#unfinished
  }

  /** Aborts when no call is begun any more. */
  get stopped(): AbortSignal {
    return this.#lifetime.signal
  }

  /** Resolves when every branch has ended, true when all did as decided; never rejects. */
  finish(task: PhaseTwoTask): Promise<boolean> {
    return this.track(this.#finish(task))
  }

  /** Counts work as unfinished until it is done. */
  track<T>(work: Promise<T>): Promise<T> {
    this.#unfinished += 1
    const onSettled = (): void => {
      this.#unfinished -= 1
    }
    work.then(onSettled, onSettled)
    return this.#lifetime.track(work)
  }

  /** Resolves with what `call` to this database gives, repeated through errors until it does; null when the coordinator stops before. */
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
          // What is decided must be done, whatever the error: a person may have to grant a right first.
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

  /** Ends one branch; recovery calls this, too. Throws only errors after which another call may succeed. */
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
        // Decisions go before markers: without its decision, the missing marker only says that all is over.
        return log !== undefined && (await log.decision(gid)) === null ? 'ended' : 'heuristic'
      }
      // The decision is the evidence that outlives this process.
      await log?.decideAbort(gid, task.participants)
      return 'heuristic'
    }
  }

  /** Begins no call any more, and waits for those under way. */
  stop(): Promise<void> {
    return this.#lifetime.close()
  }

  /** Resolves when nothing is unfinished. */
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
