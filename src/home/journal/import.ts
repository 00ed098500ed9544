/**
 * Takes the journal of the first release over into home, before the first start.
 *
 *   1 its lock: no node of the release runs, and none starts
 *   2 what it has decided is finished: files get their redo, servers end what is prepared
 *   3 all that it holds is written to home, in one transaction
 *   4 it is closed: from now on the release refuses it
 *   5 home commits. This decides.
 *   6 it is marked as taken
 *
 * Until step 4 the release can go on with the data. A start after a kill begins
 * again at step 1, and goes to step 6 when home has the journal already.
 * The file stays, so that the release never starts beside home with no ids.
 */
import type { Decision } from '../../databases/participant-contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { gidPrefix } from '../../transaction/coordinator/gid.ts'
import type { HomeOptions } from '../contract.ts'
import { homeServerOf, isOnServer } from '../file-locations.ts'
import { deploymentOf } from '../servers/recovery.ts'
import { takeOverServers } from '../servers/two-phase-batch.ts'
import type { JournalImport } from './import-contract.ts'
import { importIntoSqlite } from './into-sqlite.ts'
import type { Journal } from './journal.ts'
import { openLockedJournal, warn } from './open.ts'

/** Longest wait for the databases to close, in milliseconds. */
const closeMsMax = 5_000
/** Of the decisions that recovery could not drop. */
const decisionsMax = 1_000_000

/** Throws what a start would refuse the data with. */
export async function importJournal(options: HomeOptions, outcomesMax: number): Promise<void> {
  const owned = await openLockedJournal(options.dataDir)
  try {
    if (owned !== null) await runImport(createImport(owned.journal, options, outcomesMax))
  } finally {
    owned?.close()
  }
}

async function runImport(journalImport: JournalImport): Promise<void> {
  const { journal, options } = journalImport
  journal.check()
  // Who has no PostgreSQL does not load this.
  const importInto = homeServerOf(options) === undefined ? importIntoSqlite : (await import('./into-postgres.ts')).importIntoPostgres
  const home = await importInto(journalImport)
  if (home === null) return
  crashPoint('journal.after-decision')
  await journal.setState('taken', options.databases)
  warn(
    options,
    `${home} has taken over ${journal.file.path} (${journal.contents}). That file is not needed any more. docs/operate/upgrading.md says what has changed since the version that wrote it, such as the default of handlerTimeoutMs.`,
  )
}

function createImport(journal: Journal, options: HomeOptions, outcomesMax: number): JournalImport {
  const refuseIfStopped = (): void => {
    if (options.stopping?.aborted === true)
      throw new HeadraceError('stopping', 'The app was asked to stop before its journal was taken over.')
  }
  return {
    refuseIfStopped,
    journal,
    options,
    outcomesMax,
    refuseIfRestored(home) {
      if (journal.state !== 'open') return
      throw new HeadraceError(
        'data-diverged',
        `${home} has already taken over ${journal.file.path}. This journal is a copy that was put back (${journal.contents}). To continue with the copy, restore all data of the app from the same backup, without that home. To continue with home, move the journal away. Nothing was changed.`,
        { details: { path: journal.file.path } },
      )
    },
    finishServers: () => finishServers(journal, options),
    async betweenPages() {
      crashPoint('journal.between-pages')
      await new Promise(setImmediate)
      refuseIfStopped()
    },
    async close() {
      crashPoint('journal.before-close')
      if (journal.state === 'open') await journal.setState('closed')
      crashPoint('journal.before-decision')
    },
  }
}

async function finishServers({ identity, epoch, decisions }: Journal, options: HomeOptions): Promise<Decision[]> {
  const servers = options.databases.filter(isOnServer)
  if (servers.length > 0) {
    // The epoch of the next start of the release, which is still free to go on.
    const { coordinator } = await takeOverServers({ identity, epoch: epoch + 1, decisions }, servers, options)
    await withTimeout(coordinator.close(), closeMsMax)
  }
  return decisions.decisions(gidPrefix(deploymentOf(identity)), decisionsMax)
}
