/**
 * Writes a journal into a home in a file. A new home goes on where the journal
 * ends, under its identity.
 *
 * A home that has applied commands beside the journal, under a version that did
 * not know of it, gets the ids that it lacks. What waited in the journal becomes
 * dead letters there: it is out of its order by now, and may have been sent again.
 */
import { dirname } from 'node:path'
import { DecisionTable } from '../../databases/sqlite/system-tables/decisions.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import type { DeadLetter, Entry, StoredOutcome } from '../contract.ts'
import { appFilesOf, serverNamesOf } from '../file-locations.ts'
import { refuseOtherQueue } from '../queue-binding.ts'
import { examine } from '../sqlite/integrity-check.ts'
import { AppFile } from '../sqlite/file.ts'
import { lockHomeSoon } from '../sqlite/lock.ts'
import { insertMark, type Mark, moveMark } from '../sqlite/file-marker.ts'
import { writeClaim, writePlaces } from '../sqlite/database-locations.ts'
import { Records } from '../sqlite/records/records.ts'
import { finishReplacement } from '../sqlite/backup/atomic-replace.ts'
import { journalNoteOf, noteOf, outcomesMaxNote } from '../servers/recovery.ts'
import type { Handover, Into } from './import-contract.ts'
import { warn } from './open.ts'
import { filesBehind, redoFiles } from './redo.ts'
import { homeTables } from '../sqlite/tables.ts'
import { takeSqliteSteps } from '../../connections/sqlite/migration-steps.ts'

export const intoSqlite: Into = async (handover) => {
  const { home, others } = appFilesOf(handover.options)
  for (const { path } of [home, ...others]) makeFolder(dirname(path))
  const release = await lockHomeSoon(home.path, handover.options.stopping)
  const opened: AppFile[] = []
  try {
    finishReplacement(home.path)
    for (const file of [home, ...others]) opened.push(new AppFile(file, examine(file, file === home)))
    return (await into(handover, opened[0] as AppFile, opened.slice(1))) ? home.path : null
  } finally {
    for (const file of opened) file.close()
    release()
  }
}

async function into(handover: Handover, home: AppFile, others: readonly AppFile[]): Promise<boolean> {
  const { mark } = home
  // The start refuses these files, and says why.
  if (others.some((file) => file.mark !== null && file.mark.home !== mark?.home)) return false
  if (mark !== null && new DecisionTable(home).find(journalNoteOf(handover.journal.identity)) !== null) handover.refuseIfPutBack(home.path)
  else if (mark === null || mark.position === 0) await begin(handover, home, others)
  else return merge(handover, home, others)
  return true
}

async function begin(handover: Handover, home: AppFile, others: readonly AppFile[]): Promise<void> {
  const { journal, options } = handover
  const { identity, epoch, position, queue } = journal
  refuseOtherQueue(journal.file.path, queue, options.queue)
  await redoFiles(journal, [home, ...others])
  const decisions = await handover.finishServers()
  // A home that never took a command gives way: a start that was tried has left it.
  for (const { database } of others) database.exec('drop table if exists headrace_home')
  await inTransaction(handover, home, async () => {
    const made = home.mark === null ? [] : homeTables.steps.flatMap(({ sql }) => [...sql.matchAll(/create table (\w+)/g)])
    for (const [, table] of made) home.database.exec(`drop table if exists ${table}`)
    takeSqliteSteps(home.database, homeTables, home.path)
    const mark = { home: identity, name: home.name, epoch: epoch + 1, batch: 1, moved: 0, position, openMs: 0, open: 0, tried: null, queue }
    insertMark(home, mark)
    writePlaces(home, others, serverNamesOf(options))
    const records = new Records(home, mark)
    const each = pagesIn(handover, home)
    await each(journal.outcomes(), (page) => records.outcomes.insert(page, 0))
    await each(journal.commands(false), (page) => records.commands.insert(page, 0))
    await each(journal.commands(true), (page) => records.commands.insert(page, 1))
    await each(journal.deadLetters(), (page) => records.dead.insert(page))
    await each(journal.events(), (page) => records.events.insert(page))
    for (const { key, retryAt } of journal.blockedKeys()) records.commands.block(key, retryAt)
    for (const decision of decisions) records.decisions.insert(decision)
    writeNotes(handover, home, records)
  })
}

async function merge(handover: Handover, home: AppFile, others: readonly AppFile[]): Promise<boolean> {
  const { journal, options } = handover
  const { path } = journal.file
  const behind = filesBehind(journal, [home, ...others])
  if (behind.length > 0) {
    // The files have gone on, so the redo may double work; and without it, outcomes would tell of writes that no file has.
    const why = `a crash prevented its last batches from reaching ${behind.join(', ')}, and the app has run without them`
    warn(
      options,
      `${path} is left alone (${journal.contents}): ${why}. Its ids count as new. Keep the file, because it has the only copy of those batches.`,
    )
    return false
  }
  const mark = home.mark as Mark
  const [before, openMs] = [mark.position ?? 0, mark.openMs ?? 0]
  await home.open()
  const records = new Records(home, mark)
  const moved = <T extends Pick<Entry, 'position'>>(item: T): T => ({ ...item, position: before + item.position })
  let letters = 0
  const bury = (page: readonly Omit<DeadLetter, 'blocks'>[]): void => {
    const decided = records.outcomes.find(page.map(({ id }) => id))
    const unknown = page.filter(({ id }) => !decided.has(id) && records.commands.find(id) === null)
    records.dead.insert(unknown.map((letter) => ({ ...moved(letter), blocks: false })))
    letters += unknown.length
  }
  /** A command that waits or has failed here is one that came again: the answer of the journal holds for it. */
  const remember = (page: readonly StoredOutcome[]): void => {
    const decided = records.outcomes.find(page.map(({ id }) => id))
    const holds = page.filter(({ id, status }) =>
      status === 'failed' ? !decided.has(id) && records.commands.find(id) === null : (decided.get(id)?.status ?? 'failed') === 'failed',
    )
    for (const { id } of holds) if (decided.has(id)) records.outcomes.forget([id])
    records.outcomes.insert(holds.map(moved), openMs)
  }
  const message = `The command was waiting in ${path} while the app ran without that file. Redrive the command if you still want it applied.`
  const letterOf = ({ suspect: _, ...entry }: Entry): Omit<DeadLetter, 'blocks'> => ({
    ...entry,
    code: 'data-diverged',
    message,
    diedAt: Date.now(),
  })
  await inTransaction(handover, home, async () => {
    takeSqliteSteps(home.database, homeTables, home.path)
    const each = pagesIn(handover, home)
    // Before the outcomes, among which a dead letter has its own.
    await each(journal.deadLetters(), bury)
    await each(journal.outcomes(), remember)
    for (const parked of [false, true]) await each(journal.commands(parked), (page) => bury(page.map(letterOf)))
    await each(journal.events(), (page) => records.events.insert(page))
    writeNotes(handover, home, records)
    moveMark(home, { batch: mark.batch + 1, position: before + journal.position })
  })
  const twice = 'a command that was sent again meanwhile may have been applied twice'
  warn(options, `The app has run without ${path}: ${twice}. New dead letters, including the commands that were still waiting: ${letters}.`)
  return true
}

function writeNotes({ journal, options, outcomesMax }: Handover, home: AppFile, { decisions }: Records): void {
  decisions.forget([outcomesMaxNote])
  for (const note of [noteOf(journalNoteOf(journal.identity), []), noteOf(outcomesMaxNote, [String(outcomesMax)])]) decisions.insert(note)
  writeClaim(home, options.app)
}

async function inTransaction(handover: Handover, home: AppFile, write: () => Promise<void>): Promise<void> {
  await home.write(async () => {
    await write()
    await handover.close()
  })
  home.empty()
}

function pagesIn(handover: Handover, home: AppFile): <T>(pages: Iterable<T[]>, write: (page: T[]) => void) => Promise<void> {
  return async (pages, write) => {
    for (const page of pages) {
      write(page)
      home.anticipateCommit()
      await handover.between()
    }
  }
}
