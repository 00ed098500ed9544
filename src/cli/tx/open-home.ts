/**
 * Opens an app's home for `headrace tx`. Home stores the decision to commit or abort each batch that wrote to server
 * databases.
 *
 * Inspection is read-only, and works while a node is running. To write or delete a decision, the subcommand acquires
 * home in the same way as a starting node, so that two processes never write to home concurrently.
 */
import type { App } from '../../app/contract.ts'
import type { Definition } from '../../app/definition.ts'
import type { DecisionLog } from '../../databases/participant-contract.ts'
import { defaultHomeName, type HomeOptions } from '../../home/contract.ts'
import { homeFileOf, homeServerOf, serverNamesOf } from '../../home/file-locations.ts'
import { deploymentOf } from '../../home/servers/recovery.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'

export interface AppHome {
  /** The name of the app's deployment. The global ids of the app's transactions begin with this name. */
  readonly deployment: string
  readonly log: DecisionLog
  close(): Promise<void>
}

/** Opens the app's home read-only. Returns null if the app has no home yet, or if its home stores no decisions for other databases. */
export async function readHome({ definition }: App, dataDir: string): Promise<AppHome | null> {
  const options = await resolveHomeOptions(definition, dataDir)
  const { readHomeSummary, openHomeReadOnly } = await import('../../home/sqlite/read-only-home.ts')
  const path = homeServerOf(options) === undefined ? homeFileOf(options).path : null
  // Data from the first release of Headrace keeps its decisions in a journal file, until the current version is started on that data.
  const journal =
    path !== null && readHomeSummary(path)?.isUsed === true
      ? null
      : (await import('../../home/journal/open.ts')).openPendingJournal(dataDir)
  if (journal !== null) return readOnlyHome(journal.identity, journal.decisions, () => journal.close())
  const home = path === null ? null : openHomeReadOnly(path)
  if (home === null) return null
  const { decisions } = home.records
  const name = defaultHomeName(serverNamesOf(options))
  return readOnlyHome(
    home.identity,
    { name, decision: async (gid) => decisions.find(gid), decisions: async (prefix, limit) => decisions.list(prefix, limit) },
    () => home.close(),
  )
}

function readOnlyHome(identity: string, log: Omit<DecisionLog, 'decideAbort' | 'forget'>, close: () => void): AppHome {
  return { deployment: deploymentOf(identity), log: { ...log, decideAbort: rejectWrite, forget: rejectWrite }, close: async () => close() }
}

async function resolveHomeOptions({ name: app, databases, home, namesHome, options }: Definition, dataDir: string): Promise<HomeOptions> {
  const homeOptions = { ...options, app, dataDir, databases, home, queue: null, databaseWaitMs: 0 }
  if (namesHome === true) return homeOptions
  const { chooseHome } = await import('../../home/choose-home.ts')
  // Ignore errors in determining which database is home. If the cause is an unavailable server, the next query to that server
  // reports it. If the cause is a SQLite file that is another app's home, that file has no decisions about this app's
  // transactions.
  return { ...homeOptions, home: await chooseHome(homeOptions).catch(() => null) }
}

/**
 * Acquires exclusive write access to the home that `readHome` returned, until the result is closed. Throws 'node-runs'
 * if a running node holds that home.
 */
export async function acquireHome({ definition }: App, dataDir: string, { log }: AppHome): Promise<AppHome> {
  const { name: app } = definition
  try {
    const owned = log.name === 'journal' ? await (await import('../../home/journal/open.ts')).openLockedJournal(dataDir) : null
    if (owned !== null && owned.journal.state !== 'taken')
      return { deployment: deploymentOf(owned.journal.identity), log: owned.journal.decisions, close: async () => owned.close() }
    owned?.close()
    const home = await (await import('../../home/open.ts')).openHomeWithoutServers(await resolveHomeOptions(definition, dataDir))
    return { deployment: deploymentOf(home.identity), log: home.decisions, close: () => home.close() }
  } catch (error) {
    if (!HeadraceError.is(error) || error.code !== 'data-in-use') throw error
    throw new CliError(
      exitCodes.failed,
      'node-runs',
      `A node of ${app} is running, and resolves the transactions that its home has decided.`,
      'To forget a transaction that was ended manually, stop the node, resolve the transaction, and restart the node.',
    )
  }
}

function rejectWrite(): Promise<never> {
  return Promise.reject(new HeadraceError('internal', 'Home was opened read-only.'))
}
