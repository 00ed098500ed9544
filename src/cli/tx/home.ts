/**
 * The home of an app, where it is decided what becomes of a batch that reached
 * databases on servers.
 *
 * Looking at it is read-only, and goes on beside a node. To decide or to forget,
 * home is taken over as by a start of the node, so that no two ever write to it.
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
  /** What the gids of its transactions begin with. */
  readonly deployment: string
  readonly log: DecisionLog
  close(): Promise<void>
}

/** Null when the app has no home yet, or one that decides for no other database. */
export async function readHome({ definition }: App, dataDir: string): Promise<AppHome | null> {
  const options = await resolveHomeOptions(definition, dataDir)
  const { readHomeSummary, openHomeReadOnly } = await import('../../home/sqlite/inspect.ts')
  const path = homeServerOf(options) === undefined ? homeFileOf(options).path : null
  // Until the first start of this version, the journal of the first release keeps the decisions.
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
  // A server that is away is reported by whoever asks it next. The file of another app decides for none of our transactions.
  return { ...homeOptions, home: await chooseHome(homeOptions).catch(() => null) }
}

/** Owns the home that `readHome` has shown, until it is closed. Throws 'node-runs' while a node does. */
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
