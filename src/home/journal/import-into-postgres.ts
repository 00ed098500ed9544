/**
 * Imports the journal of version 0.1.0 into a new home in PostgreSQL, for an app that explicitly specifies this home.
 *
 * The new home continues where the journal ends, and takes the journal's identity. The database is already claimed
 * under that identity, so no other node can create a home in it during the import.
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
import { refuseOtherQueue } from '../command-queue-check.ts'
import { closeWithTimeout, deploymentOf, retryWhileUnavailable } from '../servers/recovery.ts'
import type { JournalImport, ImportTarget } from './import-contract.ts'

/** The timeout for the statement that writes one page of rows, in milliseconds. */
const pageMsMax = 60_000
/**
 * An epoch that a node of version 0.1.0 can never reach by restarting. It prevents such a node from running on a copy
 * of the journal (its state file) while home is in use.
 */
const lastEpoch = 2 ** 48

export const importIntoPostgres: ImportTarget = async (journalImport) => {
  const { journal, options } = journalImport
  const participant = (await (homeServerOf(options) as ParticipantHandle).connect({ branchesMax: 1 })) as PostgresParticipant
  const name = `PostgreSQL '${participant.name}'`
  const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
    retryWhileUnavailable(call, performance.now() + options.databaseWaitMs, options)
  /** Returns the identity of the home that already exists in the database, or undefined if there is no home yet. */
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
    // After an error, check whether the import is committed anyway. The response to the commit may have been lost. Or an earlier
    // process may have been killed during the import, and its commit may have completed since.
    await write(journalImport, participant, decisions).catch(async (error: unknown) => {
      journalImport.refuseIfStopped()
      if ((await withRetry(readIdentity)) !== journal.identity) throw error
    })
    return name
  } finally {
    await closeWithTimeout(participant)
  }
}

/**
 * Throws 'option-invalid' unless `outcomesMax` is at least twice the number of outcomes to import from the journal of
 * version 0.1.0. Imported outcomes are kept for a full retention period, so the same number of new outcomes must also
 * fit.
 */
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
  // Terminate the database session of any previous attempt to import the journal file. After a power cut, the server keeps that
  // session open for hours. This process holds the lock on the journal file, which proves that the previous process is dead.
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
