/**
 * The start of a node over databases on servers: it makes them its own, and ends
 * what earlier starts left behind, before it takes a command.
 */
import { claimGidOf } from '../../databases/sql/database-claim.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import type { DecidingHome, HomeOptions } from '../contract.ts'
import type { Decision, PartitionEpoch, Participant } from '../../databases/participant-contract.ts'
import { retry, isRetryable } from '../../std/async/retry.ts'
import { withAbort, withTimeout } from '../../std/async/timeout.ts'
import type { Coordinator } from '../../transaction/coordinator-contract.ts'

/** First and longest pause before a database that is away is asked again, in milliseconds. */
const retryBaseMs = 50
const retryMsMax = 1_000
/** Longest wait for connections to close that have nothing to finish, in milliseconds. */
const closeMsMax = 500
/** Checks in a row that find an error, until a database is unfit. */
const checksMax = 3

/** As it stands in gids: short, and as unique as the identity of home. */
export function deploymentOf(identity: string): string {
  return `j${BigInt(`0x${identity.replaceAll('-', '')}`)
    .toString(36)
    .padStart(11, '0')
    .slice(-11)}`
}

/** Apps whose claims are read of one database. */
export const claimsMax = 1_000

/** The name of a row like a claim, in a home that has taken the journal of this identity over. */
export const journalNoteOf = (identity: string): string => `journal_${deploymentOf(identity)}`

/** The name of the row with the `outcomesMax` that the app had then. */
export const outcomesMaxNote = 'journal_outcomes_max'

/** A row of that kind. */
export const noteOf = (gid: string, values: readonly string[]): Decision => ({
  gid,
  verdict: 'abort',
  participants: values,
  decidedAt: Date.now(),
})

/** Makes the databases ours, ends what earlier starts left in doubt, and shuts their last statements out. */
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
 * Throws 'database-unfit' with what would fail later; warnings go to the log.
 * `checkReachable` throws when the database has gone away since it was asked last.
 */
export async function checkPrerequisites(
  participant: Participant,
  app: string,
  checkReachable: () => Promise<void>,
  asHome = false,
): Promise<void> {
  const { name } = participant
  let findings = await participant.check(asHome)
  // A connection that is lost during the check is a finding, too.
  for (let checks = 1; checks < checksMax && findings.some(({ level }) => level === 'error'); checks++) {
    await checkReachable()
    findings = await participant.check(asHome)
  }
  for (const { level, message, remedy = '' } of findings) {
    if (level === 'ok') continue
    const text = `Database '${name}': ${message} ${remedy}`.trimEnd()
    if (level === 'error') {
      await checkReachable()
      throw new HeadraceError('database-unfit', text, { details: { database: name } })
    }
    publish('headrace:notice', () => ({ app, level: 'warn', message: text }))
  }
}

/** A server that is silent is not waited for. */
export async function closeWithTimeout(participant: Pick<Participant, 'close'>): Promise<void> {
  await withTimeout(participant.close(), closeMsMax)
}

/** What a database that is there has answered: to ask again changes nothing. */
const permanentCodes: ReadonlySet<string> = new Set(['epoch-outdated', 'home-taken'])

/** Asks a database that may be away, until a deadline, or until the signal aborts. Whoever calls ends what is under way then. */
export function retryWhileUnavailable<T>(
  call: () => Promise<T>,
  deadline: number,
  { stopping: signal, isRestart }: Pick<HomeOptions, 'stopping' | 'isRestart'>,
): Promise<T> {
  const shouldRetry = (error: unknown): boolean =>
    isRetryable(error) && !permanentCodes.has(error.code) && (!isTlsFailure(error) || isRestart === true) && performance.now() < deadline
  // A database that is silent holds nobody up who is to stop.
  return retry(() => withAbort(call(), signal, stoppedEarly), { shouldRetry, signal, baseMs: retryBaseMs, maxMs: retryMsMax })
}

function stoppedEarly(): never {
  throw new HeadraceError('engine-unavailable', 'The app was asked to stop before its database had responded.')
}
