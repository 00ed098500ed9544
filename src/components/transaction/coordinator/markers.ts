/**
 * Infers the decision of a transaction from its commit markers. The markers are needed when home cannot provide the
 * decision: home is lost, is unavailable, is not connected to this process, or was restored without the decision.
 *
 * A branch commits only after the decision to commit, and is rolled back only after the decision to abort. One marker
 * therefore proves the decision for all other branches.
 */
import type { BranchEnd } from '../../../databases/participant-contract.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import type { Deployment } from './deployment-databases.ts'

/** If the markers disagree, 'commit' wins, because a committed branch cannot be undone. Null if they prove nothing. */
export function verdictFromMarkers(markers: readonly (BranchEnd | null)[]): 'commit' | 'abort' | null {
  if (markers.includes('committed')) return 'commit'
  return markers.includes('aborted') ? 'abort' : null
}

/** Reads all databases that are not in `except`. A database that does not respond within `msMax` is ignored. */
export async function readVerdictFromMarkers(
  deployment: Deployment,
  gid: string,
  except: readonly string[],
  msMax: number | null = null,
): Promise<'commit' | 'abort' | null> {
  const others = [...deployment.participants.values()].filter(({ name }) => !except.includes(name))
  const reads = others.map((participant) => participant.marker(gid).catch(() => null))
  return verdictFromMarkers(await Promise.all(msMax === null ? reads : reads.map((read) => withTimeout(read, msMax, () => null))))
}
