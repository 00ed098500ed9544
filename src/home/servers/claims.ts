/** Which homes an app has used, as its databases on servers say. */
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { HomeOptions } from '../contract.ts'
import { isOnServer } from '../file-locations.ts'
import { claimGidOf, claimPrefix } from '../../databases/sql/database-claim.ts'
import { claimsMax, closeWithTimeout, deploymentOf, retryWhileUnavailable } from './recovery.ts'

/**
 * Whether the servers of the app belong to the home of this identity; null when
 * none belongs to any. Throws 'engine-unavailable' after `databaseWaitMs`.
 */
export async function serversBelongTo(identity: string, options: HomeOptions): Promise<boolean | null> {
  const deadline = performance.now() + options.databaseWaitMs
  const deployment = deploymentOf(identity)
  let result: false | null = null
  for (const server of options.databases.filter(isOnServer)) {
    const owners = await ownersOf(server, options, deadline)
    if (owners.get(claimGidOf(options.app)) === deployment) return true
    if (owners.has(claimGidOf(options.app))) result = false
    // The app had another name.
    else if ([...owners.values()].includes(deployment)) return true
  }
  return result
}

/** The deployment of each claim. */
async function ownersOf(server: ParticipantHandle, options: HomeOptions, deadline: number): Promise<Map<string, string | undefined>> {
  const participant = await server.connect({ branchesMax: 1 })
  try {
    const claims = await retryWhileUnavailable(() => participant.decisions(claimPrefix, claimsMax), deadline, options)
    return new Map(claims.map(({ gid, participants: [owner] }) => [gid, owner]))
  } finally {
    await closeWithTimeout(participant)
  }
}
