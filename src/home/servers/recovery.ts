/**
 * The start of a node over databases on servers: it makes them its own, and ends
 * what earlier starts left behind, before it takes a command.
 */
import { claimOf } from '../../databases/sql/database-claim.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError, isTlsFailure } from '../../std/errors/errors.ts'
import type { DecidingHome, HomeOptions } from '../contract.ts'
import type { Decision, PartitionEpoch, Participant } from '../../databases/participant-contract.ts'
import { insist, isPassing } from '../../std/async/retry.ts'
import { unless, within } from '../../std/async/timeout.ts'
import type { Coordinator } from '../../transaction/coordinator-contract.ts'

/** First and longest pause before a database that is away is asked again, in milliseconds. */
const askBaseMs = 50
const askMaxMs = 1_000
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
export const noteOf = (gid: string, words: readonly string[]): Decision => ({
  gid,
  verdict: 'abort',
  participants: words,
  decidedAt: Date.now(),
})

/** Makes the databases ours, ends what earlier starts left in doubt, and shuts their last statements out. */
export async function takeOver(coordinator: Coordinator, home: Pick<DecidingHome, 'epoch'>, options: HomeOptions): Promise<PartitionEpoch> {
  const startedAt = performance.now()
  const { name: deployment, participants } = coordinator.deployment
  const epoch: PartitionEpoch = { deployment, partition: 0, epoch: home.epoch }
  const refused = new AbortController()
  const over = AbortSignal.any([refused.signal, ...(options.stopping === undefined ? [] : [options.stopping])])
  const patient = <T>(call: () => Promise<T>): Promise<T> =>
    untilItAnswers(call, startedAt + options.databaseWaitMs, { ...options, stopping: over })
  try {
    await Promise.all([...participants.values()].map((participant) => patient(() => claim(participant, options, deployment))))
    await patient(async () => {
      const { away, waiting } = await coordinator.recover()
      const [why] = Object.values(away)
      if (why !== undefined) throw why
      if (waiting.length > 0)
        throw new HeadraceError(
          'engine-unavailable',
          `${waiting.length} transactions from an earlier start are still in doubt: ${waiting[0]}.`,
        )
    })
    await Promise.all([...participants.values()].map((participant) => patient(() => participant.raiseEpochs([epoch], true))))
    return epoch
  } catch (error) {
    refused.abort()
    throw error
  }
}

async function claim(participant: Participant, options: HomeOptions, deployment: string): Promise<void> {
  const { name } = participant
  const [owner] = (await participant.decideAbort(claimOf(options.app), [deployment])).participants
  if (owner !== deployment) {
    throw new HeadraceError(
      'database-claimed',
      `Database '${name}' belongs to another home of the app '${options.app}' (${owner}); the home of ${options.dataDir} is ${deployment}. Start on the data folder that the app had before (--data, or dataDir). If this database was the app's only database, the app's home is inside it, and the app cannot have another home. If that home is permanently lost, release the database with headrace migrate --release.`,
      { details: { database: name, owner, home: deployment } },
    )
  }
  await mustBeFit(participant, options.app, async () => void (await participant.decision(claimOf(options.app))))
}

/**
 * Throws 'database-unfit' with what would fail later; warnings go to the log.
 * `again` throws when the database has gone away since it was asked last.
 */
export async function mustBeFit(participant: Participant, app: string, again: () => Promise<void>, asHome = false): Promise<void> {
  const { name } = participant
  let findings = await participant.check(asHome)
  // A connection that is lost during the check is a finding, too.
  for (let checks = 1; checks < checksMax && findings.some(({ level }) => level === 'error'); checks++) {
    await again()
    findings = await participant.check(asHome)
  }
  for (const { level, message, remedy = '' } of findings) {
    if (level === 'ok') continue
    const text = `Database '${name}': ${message} ${remedy}`.trimEnd()
    if (level === 'error') {
      await again()
      throw new HeadraceError('database-unfit', text, { details: { database: name } })
    }
    tell('headrace:notice', () => ({ app, level: 'warn', message: text }))
  }
}

/** A server that is silent is not waited for. */
export async function closeSoon(participant: Pick<Participant, 'close'>): Promise<void> {
  await within(participant.close(), closeMsMax)
}

/** What a database that is there has answered: to ask again changes nothing. */
const answers: ReadonlySet<string> = new Set(['epoch-outdated', 'home-taken'])

/** Asks a database that may be away, until a deadline, or until the signal aborts. Whoever calls ends what is under way then. */
export function untilItAnswers<T>(
  call: () => Promise<T>,
  deadline: number,
  { stopping: signal, isRestart }: Pick<HomeOptions, 'stopping' | 'isRestart'>,
): Promise<T> {
  const passes = (error: unknown): boolean =>
    isPassing(error) && !answers.has(error.code) && (!isTlsFailure(error) || isRestart === true) && performance.now() < deadline
  // A database that is silent holds nobody up who is to stop.
  return insist(() => unless(call(), signal, stoppedEarly), { passes, signal, baseMs: askBaseMs, maxMs: askMaxMs })
}

function stoppedEarly(): never {
  throw new HeadraceError('engine-unavailable', 'The app was asked to stop before its database had responded.')
}
