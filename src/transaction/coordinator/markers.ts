/**
 * What the markers of a transaction prove about its decision, where home cannot
 * tell it: home is lost, away, not connected here, or came back without it.
 *
 * A branch commits only after the decision to commit, and is rolled back only
 * after the decision to abort. So one marker proves the decision for all others.
 */
import type { BranchEnd } from '../../databases/participant-contract.ts'
import type { Deployment } from './deployment.ts'

/** A commit counts more than an abort: what is committed cannot be undone. */
export function verdictFromMarkers(markers: readonly (BranchEnd | null)[]): 'commit' | 'abort' | null {
  if (markers.includes('committed')) return 'commit'
  return markers.includes('aborted') ? 'abort' : null
}

/** Asks the databases that are not in `except`; those that do not answer prove nothing. */
export async function readVerdictFromMarkers(
  deployment: Deployment,
  gid: string,
  except: readonly string[],
): Promise<'commit' | 'abort' | null> {
  const others = [...deployment.participants.values()].filter(({ name }) => !except.includes(name))
  return verdictFromMarkers(await Promise.all(others.map((participant) => participant.marker(gid).catch(() => null))))
}
