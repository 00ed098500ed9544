/**
 * Claims and checks the app's database servers, and retries calls while a server is unavailable.
 *
 * A *claim* is a row among a database's decisions that records which home the database belongs to.
 */
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import { homeServerOf } from '../file-locations.ts'
import {
  type Decision,
  type Finding,
  type Participant,
  type ParticipantHandle,
  preventsStart,
} from '../../databases/participant-contract.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'

const retryBaseMs = 50
const retryMsMax = 1_000
/** The timeout for closing connections that have no work to finish. */
const closeMsMax = 500
/** A database is refused with 'database-unfit' after this many consecutive checks have found an error. */
const checksMax = 3

/** The deployment name in gids is short, and is derived from home's identity so that it is unique to that home. */
export function deploymentOf(identity: string): string {
  return `j${BigInt(`0x${identity.replaceAll('-', '')}`)
    .toString(36)
    .padStart(11, '0')
    .slice(-11)}`
}

export const claimsMax = 1_000

/** Names the row among the decisions which records that a home has imported the 0.1.0 journal with this identity. */
export const journalNoteOf = (identity: string): string => `journal_${deploymentOf(identity)}`

/** Creates a row that stores `values` under a name in the table of decisions. The row does not belong to a transaction. */
export const noteOf = (gid: string, values: readonly string[]): Decision => ({
  gid,
  verdict: 'abort',
  participants: values,
  decidedAt: Date.now(),
})

/** Claims the database for this home, and checks it. Throws 'database-claimed' or 'database-unfit'. */
export async function claim(participant: Participant, options: HomeOptions, deployment: string): Promise<void> {
  const { name } = participant
  const [owner] = (await participant.decideAbort(claimGidOf(options.app), [deployment])).participants
  if (owner !== deployment) {
    throw new HeadraceError(
      'database-claimed',
      `Database '${name}' belongs to another home of the app '${options.app}' (${owner}); the home of ${homeServerOf(options) === undefined ? options.dataDir : `PostgreSQL '${options.home}'`} is ${deployment}. If that home is a file, start on the data folder that the app had before (--data, or dataDir), or move the home to PostgreSQL with headrace migrate. If that home is in PostgreSQL, name its database as home. If that home is permanently lost, release the database with headrace migrate --release.`,
      { details: { database: name, owner, home: deployment } },
    )
  }
  await checkPrerequisites(participant, options.app, async () => void (await participant.decision(claimGidOf(options.app))))
}

/**
 * Throws 'database-unfit' if the database has a problem that would cause failures later. Warnings, and errors that allow
 * a start, are only logged. `checkReachable` must throw if the database has become unavailable since the last query.
 */
export async function checkPrerequisites(
  participant: Participant,
  app: string,
  checkReachable: () => Promise<void>,
  asHome = false,
): Promise<void> {
  for (const finding of await findingsIfFit(participant, checkReachable, asHome)) {
    const level = finding.level === 'error' ? 'error' : 'warn'
    if (finding.level !== 'ok') notify(app, level, describe(participant, finding))
  }
}

/** Throws if an owner on this machine could not use the database now. Changes and logs nothing. */
export async function probeServer(handle: ParticipantHandle, app: string, timeoutMs: number, signal?: AbortSignal): Promise<void> {
  const participant = await handle.connect({ branchesMax: 1, app })
  const checkReachable = async (): Promise<void> => void (await participant.decision(claimGidOf(app)))
  const giveUp = (): never => {
    throw new HeadraceError('engine-unavailable', `Database '${handle.name}' does not respond.`)
  }
  try {
    const checked = checkReachable().then(() => findingsIfFit(participant, checkReachable, false))
    await withTimeout(withAbort(checked, signal, giveUp), timeoutMs, giveUp)
  } finally {
    await closeWithTimeout(participant)
  }
}

async function findingsIfFit(participant: Participant, checkReachable: () => Promise<void>, asHome: boolean): Promise<Finding[]> {
  for (let checks = 1; ; checks++) {
    const findings = await participant.check(asHome)
    const problem = findings.find(preventsStart)
    if (problem === undefined) return findings
    // The check also reports an error if the connection is merely lost meanwhile. So repeat it before refusing the database.
    await checkReachable()
    if (checks === checksMax)
      throw new HeadraceError('database-unfit', describe(participant, problem), {
        details: { database: participant.name, check: problem.name },
      })
  }
}

const describe = ({ name }: Participant, { message, remedy = '' }: Finding): string => `Database '${name}': ${message} ${remedy}`.trimEnd()

/** Closes a participant, but stops waiting if its server does not respond. */
export async function closeWithTimeout(participant: Pick<Participant, 'close'>): Promise<void> {
  await withTimeout(participant.close(), closeMsMax)
}

/** These errors are responses from a reachable database, so a retry would get the same error. */
const permanentCodes: ReadonlySet<string> = new Set(['epoch-outdated', 'home-taken'])

/**
 * Retries a call while its database is unavailable, until the deadline passes or the `stopping` signal aborts. The
 * caller must then clean up any call that is still in flight.
 */
export function retryWhileUnavailable<T>(
  call: () => Promise<T>,
  deadline: number,
  { stopping: signal, isRestart }: Pick<HomeOptions, 'stopping' | 'isRestart'>,
): Promise<T> {
  const shouldRetry = (error: unknown): boolean =>
    isRetryable(error) && !permanentCodes.has(error.code) && (!isTlsFailure(error) || isRestart === true) && performance.now() < deadline
  // Abort the wait on shutdown, so that an unresponsive database cannot delay the shutdown.
  return retry(() => withAbort(call(), signal, stoppedEarly), { shouldRetry, signal, baseMs: retryBaseMs, maxMs: retryMsMax })
}

function stoppedEarly(): never {
  throw new HeadraceError('engine-unavailable', 'The app was asked to stop before its database had responded.')
}
