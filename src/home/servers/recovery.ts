/**
 * Prepares the app's database servers when a node starts. Before the node accepts a command, it claims the databases
 * for its home, and resolves the transactions that earlier starts left in doubt.
 */
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import type { DecidingHome, HomeOptions } from '../contract.ts'
import { type Decision, type PartitionEpoch, type Participant, preventsStart } from '../../databases/participant-contract.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import type { Coordinator } from '../../transaction/coordinator-contract.ts'

/** The initial and the maximum delay between retries on an unavailable database, in milliseconds. */
const retryBaseMs = 50
const retryMsMax = 1_000
/** The timeout for closing connections that have no work to finish, in milliseconds. */
const closeMsMax = 500
/** A database is refused with 'database-unfit' after this many consecutive checks have found an error. */
const checksMax = 3

/**
 * Returns the deployment name that transaction ids (gids) contain. The name is short, and is derived from home's
 * identity so that it is unique to that home.
 */
export function deploymentOf(identity: string): string {
  return `j${BigInt(`0x${identity.replaceAll('-', '')}`)
    .toString(36)
    .padStart(11, '0')
    .slice(-11)}`
}

/** The maximum number of app claims (rows that record which home an app's database belongs to) that are read from one database. */
export const claimsMax = 1_000

/**
 * Returns the name of the row which records that a home has imported the Headrace 0.1.0 journal with this identity. The
 * row is stored in the table of transaction decisions, like the row that claims a database for an app.
 */
export const journalNoteOf = (identity: string): string => `journal_${deploymentOf(identity)}`

/**
 * The name of the row that records the app's option `outcomesMax`, as it was when the journal file of an earlier
 * release was imported into home.
 */
export const outcomesMaxNote = 'journal_outcomes_max'

/** Creates a row that stores `values` under a name in the table of decisions. The row does not belong to a transaction. */
export const noteOf = (gid: string, values: readonly string[]): Decision => ({
  gid,
  verdict: 'abort',
  participants: values,
  decidedAt: Date.now(),
})

/**
 * Claims the databases for this home, and resolves the transactions that earlier starts left in doubt. Then raises the
 * epoch, so that late statements from earlier owners are refused.
 */
export async function takeOver(coordinator: Coordinator, home: Pick<DecidingHome, 'epoch'>, options: HomeOptions): Promise<PartitionEpoch> {
  const startedAt = performance.now()
  const { name: deployment, participants } = coordinator.deployment
  const epoch: PartitionEpoch = { deployment, partition: 0, epoch: home.epoch }
  const refused = new AbortController()
  const stopped = AbortSignal.any([refused.signal, ...(options.stopping === undefined ? [] : [options.stopping])])
  const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
    retryWhileUnavailable(call, startedAt + options.databaseWaitMs, { ...options, stopping: stopped })
  try {
    await Promise.all([...participants.values()].map((participant) => withRetry(() => claim(participant, options, deployment))))
    await withRetry(async () => {
      const { away: unavailable, waiting } = await coordinator.recover()
      const [why] = Object.values(unavailable)
      if (why !== undefined) throw why
      if (waiting.length > 0)
        throw new HeadraceError(
          'engine-unavailable',
          `${waiting.length} transactions from an earlier start are still in doubt: ${waiting[0]}.`,
        )
    })
    await Promise.all([...participants.values()].map((participant) => withRetry(() => participant.raiseEpochs([epoch], true))))
    return epoch
  } catch (error) {
    refused.abort()
    throw error
  }
}

async function claim(participant: Participant, options: HomeOptions, deployment: string): Promise<void> {
  const { name } = participant
  const [owner] = (await participant.decideAbort(claimGidOf(options.app), [deployment])).participants
  if (owner !== deployment) {
    throw new HeadraceError(
      'database-claimed',
      `Database '${name}' belongs to another home of the app '${options.app}' (${owner}); the home of ${options.dataDir} is ${deployment}. Start on the data folder that the app had before (--data, or dataDir). If this database was the app's only database, the app's home is inside it, and the app cannot have another home. If that home is permanently lost, release the database with headrace migrate --release.`,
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
  const { name } = participant
  let findings = await participant.check(asHome)
  // The check of the database's setup also reports an error if the connection is merely lost during the check. So repeat the
  // check before refusing the database.
  for (let checks = 1; checks < checksMax && findings.some(preventsStart); checks++) {
    await checkReachable()
    findings = await participant.check(asHome)
  }
  for (const finding of findings) {
    const { level, message, remedy = '' } = finding
    if (level === 'ok') continue
    const text = `Database '${name}': ${message} ${remedy}`.trimEnd()
    if (preventsStart(finding)) {
      await checkReachable()
      throw new HeadraceError('database-unfit', text, { details: { database: name } })
    }
    publish('headrace:notice', () => ({ app, level: level === 'error' ? 'error' : 'warn', message: text }))
  }
}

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
