/**
 * Implements the log in which a home in PostgreSQL stores the decisions for the app's other databases. A decision to
 * commit is part of its batch. Every other write is a fenced commit too, so a former owner can neither abort a
 * transaction of its successor nor delete a decision that its successor needs.
 */
import type { Decision, DecisionLog, Participant } from '../../databases/participant-contract.ts'
import { decisionPart } from '../../databases/postgres/system-tables/statements.ts'
import type { CommitChanges } from './commit-changes.ts'
import { deleteDecisions } from './statements.ts'

/** Runs a fenced commit. Nothing else writes to home while `build` runs. */
type Write = <T>(build: (changes: CommitChanges) => Promise<{ readonly result: T }>) => Promise<T>

export function decisionLog(name: string, home: Pick<Participant, 'decision' | 'decisions'>, write: Write): DecisionLog {
  return {
    name,
    decision: (gid) => home.decision(gid),
    decisions: (prefix, limit) => home.decisions(prefix, limit),
    decideAbort: (gid, participants) =>
      write(async (changes) => {
        const stored = await home.decision(gid)
        const decision: Decision = stored ?? { gid, verdict: 'abort', participants, decidedAt: Date.now() }
        if (stored === null) changes.add(decisionPart(decision))
        return { result: decision }
      }),
    forget: (gids) => write(async (changes) => ({ result: changes.add(deleteDecisions(gids)) })),
  }
}
