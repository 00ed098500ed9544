/**
 * Whether the journal in a data directory is to go into the home of an app. Apps
 * may share a directory, so that takes proof: a file of the app that was written
 * under the journal, or the claim of the app on a server.
 */
import { basename } from 'node:path'
import { HeadraceError } from '../../std/errors/errors.ts'
import { serversBelongTo } from '../servers/claims.ts'
import type { HomeOptions } from '../contract.ts'
import { filesOf, homeFileOf } from '../file-locations.ts'
import { readHomeSummary, journalsOf } from '../sqlite/inspect.ts'
import { Journal } from './journal.ts'
import { warn } from './open.ts'

/** `commands`: the names of those of the app. Says why when it leaves a journal alone. Throws what the journal or a server refuses with. */
export async function hasJournal(options: HomeOptions, commands: readonly string[]): Promise<boolean> {
  const files = filesOf(options)
  const isMarked = files.some(({ path }) => readHomeSummary(path) !== null)
  const journal = openIfReadable(options, isMarked || readHomeSummary(homeFileOf({ ...options, home: null }).path) !== null)
  if (journal === null) return false
  try {
    const wroteOurFile = files.some(({ path }) => journalsOf(path).includes(journal.identity))
    const known = journal.files
    // Apps may have used one journal in turn: each of them needs its ids.
    if (journal.state === 'taken') return wroteOurFile && !isMarked && files.some(({ name }) => known.has(name))
    // When the file is gone, the takeover says so.
    if (wroteOurFile || files.some(({ name, path }) => known.get(name) === basename(path))) return true
    const claimed = await serversBelongTo(journal.identity, options)
    // An app without databases, or with servers that are new, leaves no other trace.
    if (claimed ?? (known.size === 0 && !isMarked && journal.hasAnyOf(commands))) return true
    warn(options, `${journal.file.path} is left alone (${journal.contents}): no database of this app belongs to it.`)
    return false
  } finally {
    journal.close()
  }
}

/** What cannot be read stops no app that has a home: it may be the file of another program, or what is left of one that was deleted. */
function openIfReadable(options: HomeOptions, hasHome: boolean): Journal | null {
  try {
    return Journal.openAt(options.dataDir)
  } catch (error) {
    if (!hasHome || !HeadraceError.is(error)) throw error
    warn(options, `journal.sqlite in ${options.dataDir} is left alone, since it cannot be read: ${error.message}`)
    return null
  }
}
