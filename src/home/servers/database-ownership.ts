/**
 * Finds out which home an app has used, from the claims in its database servers. A claim is a row that records which
 * home a database belongs to.
 */
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { HomeOptions } from '../contract.ts'
import { isOnServer } from '../file-locations.ts'
import { claimGidOf, claimPrefix } from '../../databases/sql/ownership-claim-key.ts'
import { claimsMax, closeWithTimeout, deploymentOf, retryWhileUnavailable } from './recovery.ts'

/** Returns null if none of the servers belongs to any home. Throws 'engine-unavailable' after `databaseWaitMs`. */
export async function serversBelongTo(identity: string, options: HomeOptions): Promise<boolean | null> {
  const deadline = performance.now() + options.databaseWaitMs
  const deployment = deploymentOf(identity)
  let result: false | null = null
  for (const server of options.databases.filter(isOnServer)) {
    const owners = await ownersOf(server, options, deadline)
    if (owners.get(claimGidOf(options.app)) === deployment) return true
    if (owners.has(claimGidOf(options.app))) result = false
    // The database is recorded as belonging to this home, but under an earlier name of the app.
    else if ([...owners.values()].includes(deployment)) return true
  }
  return result
}

/** Maps each claim of a database to the deployment name of the home that made it. */
async function ownersOf(server: ParticipantHandle, options: HomeOptions, deadline: number): Promise<Map<string, string | undefined>> {
  const participant = await server.connect({ branchesMax: 1 })
  try {
    const claims = await retryWhileUnavailable(() => participant.decisions(claimPrefix, claimsMax), deadline, options)
    return new Map(claims.map(({ gid, participants: [owner] }) => [gid, owner]))
  } finally {
    await closeWithTimeout(participant)
  }
}
