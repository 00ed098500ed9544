/**
 * Phase 2: ends the prepared branches of a transaction as it was decided, side by
 * side, and repeats each call until its database confirms. The caller may have its
 * answer before that. When the process dies, recovery does the rest.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { insist } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import type { TransactionClock } from '../clock.ts'
import type { Forgetter } from './decision-cleaner.ts'
import type { CoordinatorLimits } from './options.ts'
import { PermitsByName } from '../../std/async/semaphore.ts'
import type { Deployment } from './deployment.ts'

export interface Ending {
  readonly gid: string
  readonly verdict: 'commit' | 'abort'
  readonly participants: readonly string[]
  readonly home: string | null
  /** Whether the decision at home is dropped afterwards. False when a commit may still be on its way there. */
  readonly forgetHome: boolean
}

export interface PhaseTwoParts {
  readonly deployment: Deployment
  readonly limits: CoordinatorLimits
  readonly clock: TransactionClock
  readonly random: () => number
  readonly forgetter: Forgetter
  /** Called when a database answers again that was away. */
  readonly onBack: () => void
}

export class PhaseTwo {
  readonly #parts: PhaseTwoParts
  readonly #calls: PermitsByName
  readonly #life = new Lifetime()
  #unfinished = 0

  constructor(parts: PhaseTwoParts) {
    this.#parts = parts
    this.#calls = new PermitsByName(parts.limits.finishCallsMax)
  }

  /** Decided transactions whose branches have not all confirmed, and commits whose end is not known. */
  get unfinished(): number {
    return this.#unfinished
  }

  /** Aborts when no call is begun any more. */
  get stopped(): AbortSignal {
    return this.#life.signal
  }

  /** Resolves when every branch has ended, true when all did as decided; never rejects. */
  finish(ending: Ending): Promise<boolean> {
    return this.keep(this.#finish(ending))
  }

  /** Counts work as unfinished until it is done. */
  keep<T>(work: Promise<T>): Promise<T> {
    this.#unfinished += 1
    const over = (): void => {
      this.#unfinished -= 1
    }
    work.then(over, over)
    return this.#life.keep(work)
  }

  /** Resolves with what `call` to this database gives, repeated through errors until it does; null when the coordinator stops before. */
  async insist<T>(database: string, call: () => Promise<T>): Promise<T | null> {
    const { clock, limits, random, onBack } = this.#parts
    const calls = this.#calls.of(database)
    let failed = false
    try {
      const answer = await insist(
        () =>
          calls.use(() => {
            this.#life.check()
            return call()
          }),
        {
          // What is decided must be done, whatever the error: a person may have to grant a right first.
          passes: () => {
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
      if (failed) onBack()
      return answer
    } catch {
      return null
    }
  }

  /** Ends one branch; recovery calls this, too. Throws only errors after which another call may succeed. */
  async endBranch(ending: Ending, name: string): Promise<'ended' | 'heuristic'> {
    const { deployment } = this.#parts
    const { gid, verdict, home } = ending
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
      await log?.decideAbort(gid, ending.participants)
      return 'heuristic'
    }
  }

  /** Begins no call any more, and waits for those under way. */
  stop(): Promise<void> {
    return this.#life.close()
  }

  /** Resolves when nothing is unfinished. */
  idle(): Promise<void> {
    return this.#life.settled()
  }

  async #finish(ending: Ending): Promise<boolean> {
    const ends = await Promise.all(
      ending.participants.map(async (name) => {
        const end = await this.insist(name, () => this.endBranch(ending, name))
        crashPoint('transaction.between-commits')
        return end
      }),
    )
    if (!ends.every((end) => end === 'ended')) return false
    const { gid, home, forgetHome, participants } = ending
    this.#parts.forgetter.add({ gid, home: forgetHome ? home : null, participants })
    return true
  }
}
