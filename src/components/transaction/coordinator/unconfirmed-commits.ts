/**
 * Handles commits whose response was lost. The coordinator queries home for the result of the transaction, and stores
 * that result for `coordinator.ended(gid)`.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BranchEnd, DecisionLog } from '../../../databases/participant-contract.ts'
import { parseGid, retirementGid } from './global-transaction-id.ts'
import type { PhaseTwo } from './phase-two.ts'
import { decideAbort, isWrongLog } from './registrations.ts'

const resultsMax = 10_000

/**
 * 'lost' means that another process has retired this incarnation, and may have deleted the decision since. A missing
 * decision then proves no rollback. 'wrong-log' means that home has lost or never had the transaction's registration.
 */
export type Verdict = 'commit' | 'abort' | 'lost' | 'wrong-log'

/** Returns the decision that applies. The first insert wins, whether it comes from the coordinator or from recovery. */
export async function abortUnlessDecided(log: DecisionLog, gid: string, participants: readonly string[]): Promise<Verdict> {
  const parts = parseGid(gid)
  if (parts === null) throw new HeadraceError('internal', `'${gid}' is not a gid.`)
  const decision = await decideAbort(log, gid, participants).catch((error: unknown) => (isWrongLog(error) ? null : Promise.reject(error)))
  if (decision === null) return 'wrong-log'
  if (decision.verdict === 'commit') return 'commit'
  // Read the retirement after the decision, because recovery retires an incarnation before it deletes its decisions.
  return (await log.decision(retirementGid(parts))) === null ? 'abort' : 'lost'
}

export class UnconfirmedCommits {
  readonly #phaseTwo: PhaseTwo
  readonly #results = new Map<string, Promise<BranchEnd | 'unknown'>>()

  constructor(phaseTwo: PhaseTwo) {
    this.#phaseTwo = phaseTwo
  }

  /** The transaction counts as unfinished until the query completes. */
  start(gid: string, queryResult: () => Promise<BranchEnd | 'unknown'>): Promise<BranchEnd | 'unknown'> {
    const result = this.#phaseTwo.track(queryResult())
    const [oldest] = this.#results.keys()
    if (this.#results.size >= resultsMax && oldest !== undefined) this.#results.delete(oldest)
    this.#results.set(gid, result)
    return result
  }

  /** Resolves with 'unknown' if this process can no longer determine the result. */
  resultOf(gid: string): Promise<BranchEnd | 'unknown'> {
    const result = this.#results.get(gid)
    if (result !== undefined) return result
    return Promise.reject(
      new HeadraceError('option-invalid', `'${gid}' is not a transaction of this coordinator whose result was unknown.`),
    )
  }
}
