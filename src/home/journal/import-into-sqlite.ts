/**
 * Imports the journal of version 0.1.0 into a home in a SQLite file. A new home continues where the journal ends, and
 * takes the journal's identity.
 *
 * Home may already have applied commands, under a version that ignored the journal. In that case, only the ids that
 * home lacks are added. The journal's waiting commands become dead letters, because they can no longer be applied in
 * order and may already have been resent.
 */
import { dirname } from 'node:path'
import { DecisionTable } from '../../databases/sqlite/system-tables/decision-table.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import type { DeadLetter, Entry, StoredOutcome } from '../contract.ts'
import { appFilesOf, serverNamesOf } from '../file-locations.ts'
import { refuseOtherQueue } from '../command-queue-check.ts'
import { checkIntegrity } from '../sqlite/integrity-check.ts'
import { AppFile } from '../sqlite/app-file.ts'
import { lockHomeAfterReaders } from '../sqlite/lock.ts'
import { insertMarker, type FileMarker, updateMarker } from '../sqlite/last-batch-marker.ts'
import { writeClaim, writeLocations } from '../sqlite/database-locations.ts'
import { Records } from '../sqlite/records/records.ts'
import { finishReplacement } from '../sqlite/backup/atomic-replace.ts'
import { journalNoteOf, noteOf } from '../servers/recovery.ts'
import type { JournalImport, ImportTarget } from './import-contract.ts'
import { filesBehind, redoFiles } from './redo.ts'
import { homeTables } from '../sqlite/tables.ts'
import { eraseHome } from '../sqlite/vanished-tables.ts'
import { runSqliteSteps } from '../../connections/sqlite/migration-steps.ts'
import { notify } from '../../std/diagnostics.ts'

export const importIntoSqlite: ImportTarget = async (journalImport) => {
  const { home, others } = appFilesOf(journalImport.options)
  for (const { path } of [home, ...others]) makeFolder(dirname(path))
  const release = await lockHomeAfterReaders(home.path, journalImport.options.stopping)
  const opened: AppFile[] = []
  try {
    finishReplacement(home.path)
    for (const file of [home, ...others]) opened.push(new AppFile(file, checkIntegrity(file, file === home)))
    return (await importIntoFiles(journalImport, opened[0] as AppFile, opened.slice(1))) ? home.path : null
  } finally {
    for (const file of opened) file.close()
    release()
  }
}

async function importIntoFiles(journalImport: JournalImport, home: AppFile, others: readonly AppFile[]): Promise<boolean> {
  const { marker } = home
  // Skip the import if a file belongs to a different home. The normal startup refuses such a file and reports the reason.
  if (others.some((file) => file.marker !== null && file.marker.home !== marker?.home)) return false
  if (marker !== null && new DecisionTable(home).find(journalNoteOf(journalImport.journal.identity)) !== null)
    journalImport.refuseIfRestored(home.path)
  else if (marker === null || marker.position === 0) await importIntoNewHome(journalImport, home, others)
  else return mergeIntoHome(journalImport, home, others)
  return true
}

async function importIntoNewHome(journalImport: JournalImport, home: AppFile, others: readonly AppFile[]): Promise<void> {
  const { journal, options } = journalImport
  const { identity, epoch, position, queue } = journal
  refuseOtherQueue(journal.file.path, queue, options.queue)
  journalImport.refuseIfFull()
  await redoFiles(journal, [home, ...others])
  const decisions = await journalImport.finishServers()
  // Replace any existing home. It has never accepted a command, so it is only a leftover from an earlier start attempt.
  for (const { database } of others) database.exec('drop table if exists headrace_home')
  await inTransaction(journalImport, home, async () => {
    if (home.marker !== null) eraseHome(home.database, home.path)
    runSqliteSteps(home.database, homeTables, home.path)
    const mark = { home: identity, name: home.name, epoch: epoch + 1, batch: 1, moved: 0, position, openMs: 0, open: 0, tried: null, queue }
    insertMarker(home, mark)
    writeLocations(home, others, serverNamesOf(options))
    const records = new Records(home, mark)
    const writePages = pageWriter(journalImport, home)
    await writePages(journal.outcomes(), (page) => records.outcomes.insert(page, 0))
    await writePages(journal.commands(false), (page) => records.commands.insert(page, 0))
    await writePages(journal.commands(true), (page) => records.commands.insert(page, 1))
    await writePages(journal.deadLetters(), (page) => records.dead.insert(page))
    await writePages(journal.events(), (page) => records.events.insert(page))
    for (const { key, retryAt } of journal.blockedKeys()) records.commands.block(key, retryAt)
    for (const decision of decisions) records.decisions.insert(decision)
    writeNotes(journalImport, home, records)
  })
}

async function mergeIntoHome(journalImport: JournalImport, home: AppFile, others: readonly AppFile[]): Promise<boolean> {
  const { journal, options } = journalImport
  const { path } = journal.file
  const behind = filesBehind(journal, [home, ...others])
  if (behind.length > 0) {
    // The files have changed since the journal was written, so its redo could apply work twice. Without the redo, the
    // imported outcomes would report writes that no file contains. So skip the import.
    const why = `a crash prevented its last batches from reaching ${behind.join(', ')}, and the app has run without them`
    notify(
      options.app,
      'warn',
      `${path} is left alone (${journal.contents}): ${why}. Its ids count as new. Keep the file, because it has the only copy of those batches.`,
    )
    return false
  }
  const mark = home.marker as FileMarker
  const [before, openMs] = [mark.position ?? 0, mark.openMs ?? 0]
  await home.open()
  const records = new Records(home, mark)
  const shiftPosition = <T extends Pick<Entry, 'position'>>(item: T): T => ({ ...item, position: before + item.position })
  let deadLetterCount = 0
  const insertDeadLetters = (page: readonly Omit<DeadLetter, 'blocks'>[]): void => {
    const decided = records.outcomes.find(page.map(({ id }) => id))
    const unknown = page.filter(({ id }) => !decided.has(id) && records.commands.find(id) === null)
    records.dead.insert(unknown.map((deadLetter) => ({ ...shiftPosition(deadLetter), blocks: false })))
    deadLetterCount += unknown.length
  }
  /** If home has a waiting or failed command with the same id, it was resent, and the journal's outcome applies to it. */
  const insertOutcomes = (page: readonly StoredOutcome[]): void => {
    const decided = records.outcomes.find(page.map(({ id }) => id))
    const applicable = page.filter(({ id, status }) =>
      status === 'failed' ? !decided.has(id) && records.commands.find(id) === null : (decided.get(id)?.status ?? 'failed') === 'failed',
    )
    for (const { id } of applicable) if (decided.has(id)) records.outcomes.delete([id])
    records.outcomes.insert(applicable.map(shiftPosition), openMs)
  }
  const message = `The command was waiting in ${path} while the app ran without that file. Redrive the command if you still want it applied.`
  const deadLetterOf = ({ suspect: _, ...entry }: Entry): Omit<DeadLetter, 'blocks'> => ({
    ...entry,
    code: 'data-diverged',
    message,
    diedAt: Date.now(),
  })
  await inTransaction(journalImport, home, async () => {
    runSqliteSteps(home.database, homeTables, home.path)
    const writePages = pageWriter(journalImport, home)
    // Dead letters go first. Each has an outcome in the journal, which would make its id look already known.
    await writePages(journal.deadLetters(), insertDeadLetters)
    await writePages(journal.outcomes(), insertOutcomes)
    for (const parked of [false, true]) await writePages(journal.commands(parked), (page) => insertDeadLetters(page.map(deadLetterOf)))
    await writePages(journal.events(), (page) => records.events.insert(page))
    writeNotes(journalImport, home, records)
    updateMarker(home, { batch: mark.batch + 1, position: before + journal.position })
  })
  const twice = 'a command that was sent again meanwhile may have been applied twice'
  notify(
    options.app,
    'warn',
    `The app has run without ${path}: ${twice}. New dead letters, including the commands that were still waiting: ${deadLetterCount}.`,
  )
  return true
}

function writeNotes({ journal, options }: JournalImport, home: AppFile, { decisions }: Records): void {
  decisions.insert(noteOf(journalNoteOf(journal.identity), []))
  writeClaim(home, options.app)
}

async function inTransaction(journalImport: JournalImport, home: AppFile, write: () => Promise<void>): Promise<void> {
  await home.write(async () => {
    await write()
    await journalImport.close()
  })
  home.truncateWal()
}

function pageWriter(journalImport: JournalImport, home: AppFile): <T>(pages: Iterable<T[]>, write: (page: T[]) => void) => Promise<void> {
  return async (pages, write) => {
    for (const page of pages) {
      write(page)
      home.runCommitHooks()
      await journalImport.betweenPages()
    }
  }
}
