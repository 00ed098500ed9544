/**
 * Writes a journal into a new home in PostgreSQL, for an app that names it. It goes on where the journal
 * ends, under its identity. The claim of the database is that of the journal, so no
 * other node makes a home there meanwhile.
 */
import { randomBytes } from 'node:crypto'
import type { Decision, ParticipantHandle } from '../../databases/participant-contract.ts'
import { holdEpochLock, lockIdOf } from '../../databases/postgres/epoch-locks.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { decisionPart, raiseEpochsPart } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { homeServerOf } from '../file-locations.ts'
import { createFingerprinter } from '../fingerprint-index.ts'
import { insertOutcomes, locatorOf } from '../postgres/outcome-statements.ts'
import { prepareHomeDatabase, refuseOtherHome } from '../postgres/start.ts'
import * as sql from '../postgres/statements.ts'
import { initialRotation, lastSegment, withOutcomes } from '../postgres/table-rotation.ts'
import { refuseOtherQueue } from '../queue-binding.ts'
import { closeWithTimeout, deploymentOf, retryWhileUnavailable } from '../servers/recovery.ts'
import type { JournalImport, ImportTarget } from './import-contract.ts'

/** Longest time for the statement of one page, in milliseconds. */
const pageMsMax = 60_000
/** Higher than that of any start of the release: a copy of the journal cannot go on beside home. */
const lastEpoch = 2 ** 48

export const importIntoPostgres: ImportTarget = async (journalImport) => {
  const { journal, options } = journalImport
  const participant = (await (homeServerOf(options) as ParticipantHandle).connect({ branchesMax: 1 })) as PostgresParticipant
  const name = `PostgreSQL '${participant.name}'`
  const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
    retryWhileUnavailable(call, performance.now() + options.databaseWaitMs, options)
  /** The identity of the home that is there. */
  const readIdentity = async (): Promise<unknown> => {
    const row = (await participant.query([sql.selectHomeUnlocked()]))[0]?.rows[0]
    refuseOtherHome(participant.name, row, { app: options.app, queue: null })
    return row?.['identity']
  }
  try {
    const identity = await withRetry(() => prepareHomeDatabase(participant, options).then(readIdentity))
    if (identity === journal.identity) {
      journalImport.refuseIfRestored(name)
      return name
    }
    refuseOtherQueue(journal.file.path, journal.queue, options.queue)
    refuseIfFull(journalImport)
    const decisions = await journalImport.finishServers()
    // A commit whose answer was lost may have come through, also that of a start that was killed.
    await write(journalImport, participant, decisions).catch(async (error: unknown) => {
      journalImport.refuseIfStopped()
      if ((await withRetry(readIdentity)) !== journal.identity) throw error
    })
    return name
  } finally {
    await closeWithTimeout(participant)
  }
}

/** Every outcome is kept for a whole retention from now on, so as many again must fit. */
function refuseIfFull({ journal, outcomesMax }: JournalImport): void {
  const { outcomes } = journal.counts
  if (outcomes * 2 <= outcomesMax) return
  throw new HeadraceError(
    'option-invalid',
    `outcomesMax is ${outcomesMax}, and ${journal.file.path} has ${outcomes} outcomes. This version refuses commands once outcomesMax is reached. Remove the option, or raise it to at least ${outcomes * 2}. Nothing was changed.`,
    { details: { option: 'outcomesMax' } },
  )
}

async function write(journalImport: JournalImport, participant: PostgresParticipant, decisions: readonly Decision[]): Promise<void> {
  const { journal, options } = journalImport
  const { identity, position, queue } = journal
  const fingerprintOf = createFingerprinter(identity)
  let rotation = initialRotation
  const homeRow = { owner: identity, epoch: 1, batch: 0, position, openMs: 0, rotation, tried: null, closed: true }
  // After a power cut the server keeps the session of the last try for hours. The lock of the journal proves that it is dead.
  const lock = lockIdOf(identity)
  await participant.terminateOlderSessions(lock, homeRow.epoch)
  const signal = options.stopping === undefined ? {} : { signal: options.stopping }
  const branch = await participant.begin({
    gid: 'home',
    statementTimeoutMs: pageMsMax,
    lockTimeoutMs: options.statementTimeoutMs,
    ...signal,
  })
  const writePages = async <T>(pages: Iterable<T[]>, partOf: (page: T[]) => PipelineStatement): Promise<void> => {
    for (const page of pages) {
      await branch.query([partOf(page)])
      await journalImport.betweenPages()
    }
  }
  try {
    await branch.query([
      holdEpochLock(lock, homeRow.epoch - 1),
      sql.insertHome(options.app, identity, randomBytes(32).toString('base64url'), '', homeRow, queue),
    ])
    await writePages(journal.outcomes(), (page) => {
      rotation = withOutcomes(rotation, page.length, 0)
      const locators = page.map(({ id }) => locatorOf(lastSegment(rotation), fingerprintOf(id)))
      return insertOutcomes(rotation.current, page, locators)
    })
    for (const parked of [false, true]) await writePages(journal.commands(parked), (page) => sql.insertCommands(page, parked))
    await writePages(journal.deadLetters(), sql.insertDeadLetters)
    let events = 0
    await writePages(journal.events(), (page) => {
      events += page.length
      return sql.insertEvents(events - page.length + 1, page)
    })
    await branch.query([
      sql.advanceHome(homeRow, { ...homeRow, rotation }),
      sql.blockKeys(journal.blockedKeys()),
      ...decisions.map(decisionPart),
      raiseEpochsPart([{ deployment: deploymentOf(identity), partition: 0, epoch: lastEpoch }]),
    ])
    await journalImport.close()
    await branch.commitWith([])
  } catch (error) {
    await branch.abort()
    throw error
  }
}
