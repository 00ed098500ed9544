/** Which homes an app has used, as its databases on servers say. */
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import { within } from '../std/within.ts'
import type { HomeOptions } from './contract.ts'
import { isOnServer } from './files.ts'
import { claimOf, deploymentOf, untilItAnswers } from './take-over.ts'

/** Longest wait for a connection to close, in milliseconds. */
const closeMsMax = 500

/**
 * Whether the servers of the app belong to the home of this identity; null when
 * none belongs to any. Throws 'engine-unavailable' after `databaseWaitMs`.
 */
export async function serversBelongTo(identity: string, options: HomeOptions): Promise<boolean | null> {
  const deadline = performance.now() + options.databaseWaitMs
  let answer: false | null = null
  for (const server of options.databases.filter(isOnServer)) {
    const owner = await ownerOf(server, options, deadline)
    if (owner === deploymentOf(identity)) return true
    if (owner !== undefined) answer = false
  }
  return answer
}

async function ownerOf(server: ParticipantHandle, { app, stopping }: HomeOptions, deadline: number): Promise<string | undefined> {
  const participant = await server.connect({ branchesMax: 1 })
  try {
    return (await untilItAnswers(() => participant.decision(claimOf(app)), deadline, stopping))?.participants[0]
  } finally {
    await within(participant.close(), closeMsMax)
  }
}
