/**
 * Commits whose answer was lost: the coordinator asks home how its transaction
 * ended, and keeps the answer for `coordinator.ended(gid)`.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { BranchEnd, DecisionLog } from '../../databases/participant-contract.ts'
import { parseGid, retirementGid } from './gid.ts'
import type { PhaseTwo } from './phase-two.ts'

/** Answers that are kept. */
const resultsMax = 10_000

/**
 * 'lost': another process has declared this incarnation of the coordinator over,
 * and may have dropped the decision since. A missing decision proves nothing then.
 */
export type Verdict = 'commit' | 'abort' | 'lost'

/**
 * Decides 'abort' unless there is a decision, and returns what holds. Whoever
 * inserts the decision first decides, be it the coordinator or recovery.
 */
export async function abortUnlessDecided(log: DecisionLog, gid: string, participants: readonly string[]): Promise<Verdict> {
  const parts = parseGid(gid)
  if (parts === null) throw new HeadraceError('internal', `'${gid}' is not a gid.`)
  const decision = await log.decideAbort(gid, participants)
  if (decision.verdict === 'commit') return 'commit'
  // Asked after the decision: an incarnation is declared over before any of its decisions is dropped.
  return (await log.decision(retirementGid(parts))) === null ? 'abort' : 'lost'
}

export class UnconfirmedCommits {
  readonly #phaseTwo: PhaseTwo
  readonly #results = new Map<string, Promise<BranchEnd | 'unknown'>>()

  constructor(phaseTwo: PhaseTwo) {
    this.#phaseTwo = phaseTwo
  }

  /** Asks by `queryResult`, and keeps its answer. The transaction counts as unfinished until then. */
  start(gid: string, queryResult: () => Promise<BranchEnd | 'unknown'>): Promise<BranchEnd | 'unknown'> {
    const result = this.#phaseTwo.track(queryResult())
    const [oldest] = this.#results.keys()
    if (this.#results.size >= resultsMax && oldest !== undefined) this.#results.delete(oldest)
    this.#results.set(gid, result)
    return result
  }

  /** How a transaction ended that was 'transaction-unknown'; waits until it is known. 'unknown': this process cannot find out any more. */
  resultOf(gid: string): Promise<BranchEnd | 'unknown'> {
    const result = this.#results.get(gid)
    if (result !== undefined) return result
    return Promise.reject(
      new HeadraceError('option-invalid', `'${gid}' is not a transaction of this coordinator whose result was unknown.`),
    )
  }
}
