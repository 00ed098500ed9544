/**
 * Decides whether the 0.1.0 journal in a data directory should be imported into an app's home.
 *
 * Apps may share a directory, so the import requires proof that the journal belongs to the app. The proof is either one
 * of the app's files that was written under the journal, or the app's claim (its ownership record) on a database
 * server.
 */
import { basename } from 'node:path'
import { HeadraceError } from '../../std/errors/errors.ts'
import { serversBelongTo } from '../servers/database-ownership.ts'
import type { HomeOptions } from '../contract.ts'
import { filesOf, homeFileOf } from '../file-locations.ts'
import { readHomeSummary, journalsOf } from '../sqlite/read-only-home.ts'
import { Journal } from './journal.ts'
import { warn } from './open.ts'

/**
 * Returns true if the data directory has a journal that this app should import. `commands` lists the app's command
 * names. Logs the reason if a journal is ignored. Errors from the journal or from a database server are rethrown.
 */
export async function hasJournal(options: HomeOptions, commands: readonly string[]): Promise<boolean> {
  const files = filesOf(options)
  const isMarked = files.some(({ path }) => readHomeSummary(path) !== null)
  const journal = openIfReadable(options, isMarked || readHomeSummary(homeFileOf({ ...options, home: null }).path) !== null)
  if (journal === null) return false
  try {
    const wroteOurFile = files.some(({ path }) => journalsOf(path).includes(journal.identity))
    const known = journal.files
    // Several apps may have used the same journal file of version 0.1.0, one after the other. Each app needs its command ids,
    // even if another app has already imported the journal.
    if (journal.state === 'taken') return wroteOurFile && !isMarked && files.some(({ name }) => known.has(name))
    // If the 0.1.0 journal lists the name of one of this app's SQLite files, that is enough to prove that the journal belongs to
    // this app. If that SQLite file is missing, the import of the journal reports it.
    if (wroteOurFile || files.some(({ name, path }) => known.get(name) === basename(path))) return true
    const claimed = await serversBelongTo(journal.identity, options)
    // Decide whether the journal (the state file of version 0.1.0) belongs to this app. If no database server records which app
    // uses it, check whether the journal contains this app's command names. An app that has no databases, or has moved to new
    // servers, leaves no other evidence.
    if (claimed ?? (known.size === 0 && !isMarked && journal.hasAnyOf(commands))) return true
    warn(options, `${journal.file.path} is left alone (${journal.contents}): no database of this app belongs to it.`)
    return false
  } finally {
    journal.close()
  }
}

/**
 * Opens the journal file of version 0.1.0. If it is unreadable and the app already has a home, logs a warning and
 * returns null instead of throwing. The file may belong to another program, or may be the remains of a deleted journal.
 */
function openIfReadable(options: HomeOptions, hasHome: boolean): Journal | null {
  try {
    return Journal.openAt(options.dataDir)
  } catch (error) {
    if (!hasHome || !HeadraceError.is(error)) throw error
    warn(options, `journal.sqlite in ${options.dataDir} is left alone, since it cannot be read: ${error.message}`)
    return null
  }
}
