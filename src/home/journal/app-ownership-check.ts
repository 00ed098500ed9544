/**
 * Decides whether the 0.1.0 journal in a data directory should be imported into an app's home.
 *
 * Apps may share a directory, so the import requires proof that the journal belongs to the app. The proof is either one
 * of the app's files that was written under the journal, or the app's claim on a database server.
 */
import { basename } from 'node:path'
import { HeadraceError } from '../../std/errors/errors.ts'
import { serversBelongTo } from '../servers/database-ownership.ts'
import type { HomeOptions } from '../contract.ts'
import { filesOf, homeFileOf } from '../file-locations.ts'
import { readHomeSummary, journalsOf } from '../sqlite/read-only-home.ts'
import { Journal } from './journal.ts'
import { notify } from '../../std/diagnostics.ts'

/** `commands` are the app's command names. Logs why a journal is ignored. Rethrows the errors of the journal or a server. */
export async function hasJournal(options: HomeOptions, commands: readonly string[]): Promise<boolean> {
  const files = filesOf(options)
  const isMarked = files.some(({ path }) => readHomeSummary(path) !== null)
  const journal = openIfReadable(options, isMarked || readHomeSummary(homeFileOf({ ...options, home: null }).path) !== null)
  if (journal === null) return false
  try {
    const wroteOurFile = files.some(({ path }) => journalsOf(path).includes(journal.identity))
    const known = journal.files
    // Several apps may have used the journal in turn. Each needs its command ids, even if another has already imported them.
    if (journal.state === 'taken') return wroteOurFile && !isMarked && files.some(({ name }) => known.has(name))
    // It is proof enough that the journal lists one of this app's files. If that file is missing, the import reports it.
    if (wroteOurFile || files.some(({ name, path }) => known.get(name) === basename(path))) return true
    const claimed = await serversBelongTo(journal.identity, options)
    // Without a claim on a server, look for the app's command names. An app that has no databases, or has moved to new
    // servers, leaves no other evidence.
    if (claimed ?? (known.size === 0 && !isMarked && journal.hasAnyOf(commands))) return true
    notify(options.app, 'warn', `${journal.file.path} is left alone (${journal.contents}): no database of this app belongs to it.`)
    return false
  } finally {
    journal.close()
  }
}

/**
 * If the journal is unreadable and the app already has a home, logs a warning and returns null. The file may belong to
 * another program, or may be the remains of a deleted journal.
 */
function openIfReadable(options: HomeOptions, hasHome: boolean): Journal | null {
  try {
    return Journal.openAt(options.dataDir)
  } catch (error) {
    if (!hasHome || !HeadraceError.is(error)) throw error
    notify(options.app, 'warn', `journal.sqlite in ${options.dataDir} is left alone, since it cannot be read: ${error.message}`)
    return null
  }
}
