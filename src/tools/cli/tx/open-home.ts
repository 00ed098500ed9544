/**
 * Opens an app's home for `headrace tx`. Home stores the decision to commit or abort each batch that wrote to server
 * databases.
 *
 * Inspection is read-only, and works while a node is running. A decision is written or deleted only while no owner is
 * running. For a home in a file, the subcommand acquires home in the same way as a starting node. In PostgreSQL, an
 * owner may still wake up or start meanwhile. The primary key of the decision then lets only the first decision stand.
 */
import type { App } from '../../../process/app-contract.ts'
import type { DecisionLog, Participant, ParticipantHandle } from '../../../databases/participant-contract.ts'
import { defaultHomeName, type HomeOptions } from '../../../home/contract.ts'
import { homeFileOf, homeServerOf, otherServersOf, serverNamesOf } from '../../../home/file-locations.ts'
import { deploymentOf } from '../../../home/servers/recovery.ts'
import { isRetryable } from '../../../std/async/retry.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { withChosenHome } from '../shell/app-home.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { refusePendingJournal } from '../shell/home-reader.ts'

interface AppHome {
  /** The name of the app's deployment. The global ids of the app's transactions begin with this name. */
  readonly deployment: string
  readonly log: DecisionLog
  close(): Promise<void>
}

/**
 * Opens the app's home, for writing if it belongs to the deployment `writable`, and otherwise read-only. Returns null
 * if the app has no home yet, or if its home stores no decisions for other databases. Throws 'node-runs' if home is to
 * be written while a node is running.
 */
export async function openAppHome(app: App, defaults: HomeOptions, writable: string | undefined): Promise<AppHome | null> {
  // If a server is unavailable, the next query to that server reports it. But the server may be home, and have a running owner.
  const unlessWriting = (error: unknown): null => {
    if (writable === undefined || !isRetryable(error)) return null
    const hint = "That database may be the app's home. If it is permanently lost, pass the other databases with --url, and no app file."
    throw new CliError(exitCodes.unavailable, error.code, error.message, hint)
  }
  // A SQLite file that is another app's home has no decisions about this app's transactions.
  const options = (await withChosenHome(app, defaults).catch(unlessWriting)) ?? { ...defaults, home: null }
  const handle = homeServerOf(options)
  const inPostgres =
    handle !== undefined && otherServersOf(options).length > 0 ? await openPostgres(handle, options, writable, unlessWriting) : null
  if (inPostgres !== null) return inPostgres
  const home = await readFile(options)
  if (home === null || home.deployment !== writable) return home
  await home.close()
  return acquireFile(options)
}

async function openPostgres(
  handle: ParticipantHandle,
  options: HomeOptions,
  writable: string | undefined,
  onError: (error: unknown) => null,
): Promise<AppHome | null> {
  const { readExistingHome, runningOwnerOf } = await import('../../../home/move/existing-home.ts')
  const participant: Participant = await handle.connect({ branchesMax: 2, app: options.app })
  let opened: AppHome | null = null
  try {
    const home = await readExistingHome(participant).catch(onError)
    if (home?.app !== options.app) return null
    const deployment = deploymentOf(home.identity)
    const refuseIfRunning = async (): Promise<void> => {
      if (deployment !== writable) await rejectWrite()
      if ((await runningOwnerOf(participant)) !== null) throw nodeRunsError(options.app)
    }
    if (deployment === writable) await refuseIfRunning()
    // Check again before each write, because a node may have started while the operator was reading the prompt.
    const log: DecisionLog = {
      name: defaultHomeName(serverNamesOf(options)),
      decision: (gid) => participant.decision(gid),
      decisions: (prefix, limit) => participant.decisions(prefix, limit),
      decideAbort: (gid, names) => refuseIfRunning().then(() => participant.decideAbort(gid, names)),
      forget: (gids) => refuseIfRunning().then(() => participant.forget(gids)),
    }
    opened = { deployment, log, close: () => participant.close() }
    return opened
  } finally {
    if (opened === null) await participant.close()
  }
}

async function readFile(options: HomeOptions): Promise<AppHome | null> {
  const { readHomeSummary, openHomeReadOnly } = await import('../../../home/sqlite/read-only-home.ts')
  const path = homeServerOf(options) === undefined ? homeFileOf(options).path : null
  // A journal has the app's decisions until a start imports it. Without them, a committed transaction would look undecided.
  if (path === null || readHomeSummary(path)?.isUsed !== true) await refusePendingJournal(options.dataDir)
  const home = path === null ? null : openHomeReadOnly(path)
  if (home === null) return null
  const { decisions } = home.records
  const log: DecisionLog = {
    name: defaultHomeName(serverNamesOf(options)),
    decision: async (gid) => decisions.find(gid),
    decisions: async (prefix, limit) => decisions.list(prefix, limit),
    decideAbort: rejectWrite,
    forget: rejectWrite,
  }
  return { deployment: deploymentOf(home.identity), log, close: async () => home.close() }
}

/** Acquires exclusive write access to the home that `readFile` returned, until the result is closed. */
async function acquireFile(options: HomeOptions): Promise<AppHome> {
  try {
    const home = await (await import('../../../home/open.ts')).openHomeWithoutServers(options)
    return { deployment: deploymentOf(home.identity), log: home.decisions, close: () => home.close() }
  } catch (error) {
    throw HeadraceError.is(error) && error.code === 'data-in-use' ? nodeRunsError(options.app) : error
  }
}

const nodeRunsError = (app: string): CliError =>
  new CliError(
    exitCodes.failed,
    'node-runs',
    `A node of ${app} is running, and resolves the transactions that its home has decided.`,
    'To forget a transaction that was ended manually, stop every node, resolve the transaction, and start the app again.',
  )

function rejectWrite(): Promise<never> {
  return Promise.reject(new HeadraceError('internal', 'Home was opened read-only.'))
}
