/** Finds an existing home among the PostgreSQL databases of an app that has been given a further database. */
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import { closeWithTimeout, deploymentOf, retryWhileUnavailable } from '../servers/recovery.ts'
import { selectHomeUnlocked } from './statements.ts'

/**
 * Returns the name of the database that is the app's home, or null if none of them is. Once home is found, the other
 * databases need not respond. Otherwise throws if one of them refuses the login, or is unavailable for `databaseWaitMs`.
 */
export async function findPostgresHome(handles: readonly ParticipantHandle[], options: HomeOptions): Promise<string | null> {
  const found = new AbortController()
  const stopping = AbortSignal.any([found.signal, ...(options.stopping === undefined ? [] : [options.stopping])])
  let home: string | null = null
  const results = await Promise.allSettled(
    handles.map(async (handle) => {
      if (!(await isHome(handle, { ...options, stopping }))) return
      home ??= handle.name
      found.abort()
    }),
  )
  for (const result of results) if (home === null && result.status === 'rejected' && !showsNoHome(result.reason)) throw result.reason
  return home
}

/** Returns true if the database has accepted the login, but lacks home's tables or the privileges for them. */
const showsNoHome = (error: unknown): boolean => HeadraceError.is(error) && !error.retryable && error.details?.['connecting'] !== true

async function isHome(handle: ParticipantHandle, options: HomeOptions): Promise<boolean> {
  const participant = (await handle.connect({ branchesMax: 1, app: options.app })) as PostgresParticipant
  const read = async (): Promise<boolean> => {
    const row = (await participant.query([selectHomeUnlocked()]))[0]?.rows[0]
    // A database that was released still has the row of its former home, but no longer that home's claim.
    const claim = row === undefined ? null : await participant.decision(claimGidOf(options.app))
    return claim !== null && claim.participants[0] === deploymentOf(String(row?.['identity']))
  }
  try {
    return await retryWhileUnavailable(read, performance.now() + options.databaseWaitMs, options)
  } finally {
    await closeWithTimeout(participant)
  }
}
