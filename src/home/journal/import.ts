/**
 * Imports the journal of version 0.1.0 into home, before the first start of a newer version.
 *
 *   1 Lock the journal, so that no 0.1.0 node is running or can start.
 *   2 Finish the journal's committed batches: apply the redo to SQLite files, and resolve prepared transactions on servers.
 *   3 Write the journal's whole contents to home, in one transaction.
 *   4 Mark the journal as 'closed'. From then on, version 0.1.0 refuses to open it.
 *   5 Commit home's transaction. This is the commit point of the import.
 *   6 Mark the journal as 'taken'.
 *
 * Before step 4, version 0.1.0 can still use the data. If the process is killed, the next start begins again at step 1,
 * and skips to step 6 if home already contains the journal.
 *
 * The journal file is not deleted. Otherwise version 0.1.0 could start on the same data with an empty set of command
 * ids.
 */
import type { Decision } from '../../databases/participant-contract.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { gidPrefix } from '../../components/transaction/coordinator/global-transaction-id.ts'
import type { HomeOptions } from '../contract.ts'
import { homeServerOf, isOnServer } from '../file-locations.ts'
import { decisionsMax, resolveBranches } from '../move/resolve-branches.ts'
import { deploymentOf } from '../servers/recovery.ts'
import type { JournalImport } from './import-contract.ts'
import { importIntoSqlite } from './import-into-sqlite.ts'
import type { Journal } from './journal.ts'
import { openLockedJournal } from './open.ts'
import { notify } from '../../std/diagnostics.ts'

/** Does nothing without a journal. If the data is unusable, throws the same error as a normal start would. */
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
  // Import lazily, so that apps without PostgreSQL do not load this module.
  const importInto = homeServerOf(options) === undefined ? importIntoSqlite : (await import('./import-into-postgres.ts')).importIntoPostgres
  const home = await importInto(journalImport)
  if (home === null) return
  crashPoint('journal.after-decision')
  await journal.setState('taken', options.databases)
  notify(
    options.app,
    'warn',
    `${home} has taken over ${journal.file.path} (${journal.contents}). That file is not needed any more. docs/operate/upgrading.md says what else to check, and the default of handlerTimeoutMs is now half a second.`,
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
    refuseIfFull() {
      const { outcomes } = journal.counts
      if (outcomes * 2 <= outcomesMax) return
      throw new HeadraceError(
        'option-invalid',
        `outcomesMax is ${outcomesMax}, and ${journal.file.path} has ${outcomes} outcomes. This version refuses commands once outcomesMax is reached. Remove the option, or raise it to at least ${outcomes * 2}. Nothing was changed.`,
        { details: { option: 'outcomesMax' } },
      )
    },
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
  await resolveBranches({ identity, epoch, decisions }, options.databases.filter(isOnServer), options)
  return decisions.decisions(gidPrefix(deploymentOf(identity)), decisionsMax)
}
