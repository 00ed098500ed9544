/**
 * Opens the databases that an operator specified, and records for each database either its transactions or the reason
 * why it is unavailable. A deployment is a set of coordinators whose global transaction ids (gids) begin with the same
 * name.
 *
 * Invariants:
 * - An unavailable database is contacted only once, so a subcommand is delayed by at most one failed connection
 *   attempt.
 * - An unavailable database keeps its name, so that a transaction that waits for it is reported as waiting for that
 *   database.
 * - An app's home is used only for the decisions of its own deployment. It has no information about other deployments.
 * - A decision log is refused if it cannot be the log that a prepared transaction used. With the wrong log, the
 *   transaction would appear undecided.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Participant, ParticipantHandle } from '../../../databases/participant-contract.ts'
import { protectNotedMarkers } from '../../../home/servers/server-loss-detector.ts'
import { type Deployment, openDeployment } from '../../../components/transaction/coordinator/deployment-databases.ts'
import { type Doubt, listDoubts } from '../../../components/transaction/coordinator/in-doubt.ts'
import { gidPrefix, homeTag, parseGid, registeredHomeTag } from '../../../components/transaction/coordinator/global-transaction-id.ts'
import { deploymentOfKey } from '../../../components/transaction/coordinator/registrations.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { type DatabaseFlags, type SpecifiedLog, resolveDatabases } from '../shell/database-arguments.ts'
import { homeOptionsOf } from '../shell/app-home.ts'
import { openAppHome } from './open-home.ts'

/** The maximum number of commit decisions that are read from each database to discover the names of deployments. */
const decisionsMax = 10_000

export interface UnavailableDatabase {
  readonly name: string
  readonly code: string
  readonly message: string
}

export interface Deployments {
  /** The requested deployment or, by default, every deployment that has prepared branches or decisions in the databases. */
  readonly deployments: readonly Deployment[]
  readonly databases: readonly string[]
  readonly unavailable: readonly UnavailableDatabase[]
  /** True if the app has SQLite files, or if no app was specified and such files cannot be ruled out. */
  readonly mayHaveFiles: boolean
  /** Returns the in-doubt transactions of all deployments, oldest first. */
  listDoubts(): Promise<Doubt[]>
  close(): Promise<void>
}

export interface OpenOptions {
  /** Default: all deployments that have prepared branches or decisions in the databases. */
  readonly deployment?: string | undefined
  /** If true, opens the app's home for writing. This fails while a node is running. */
  readonly writable?: boolean
}

/** Throws 'databases-missing' if none of the databases is on a server, or an error of `requireLogInUse`. */
export async function openDeployments(flags: DatabaseFlags, { deployment, writable = false }: OpenOptions = {}): Promise<Deployments> {
  const specified = await resolveDatabases(flags.app, flags.url, flags)
  const { participants: handles, others } = specified
  if (handles.length === 0)
    throw new CliError(
      exitCodes.usage,
      'databases-missing',
      `No database is on a server. Other databases: ${others.map(({ name, engine }) => `${name} (${engine})`).join(', ') || 'none'}.`,
      'With only SQLite files, no transaction is in doubt after startup, because home decides.',
    )
  if (handles.some(({ shards }) => shards !== undefined))
    throw usageError(
      'An app with shards has no transactions in doubt, because each of its batches commits in one shard.',
      "For the transactions of another program, pass its databases with --url, without the app's file.",
    )
  const closers: (() => Promise<void>)[] = specified.logs.map((log) => async () => log.close?.())
  const close = async (): Promise<void> => {
    await Promise.allSettled(closers.map((closer) => closer()))
  }
  try {
    const { app } = specified
    const home = app === null ? null : await openAppHome(app, homeOptionsOf(app, specified, flags.data), writable ? deployment : undefined)
    if (home !== null) closers.push(() => home.close())
    const opened = await openAll(handles)
    closers.push(...opened.map((each) => () => each.close()))
    if (home !== null) for (const each of opened) protectNotedMarkers(each, home.deployment, home.log)
    const [probed, logs] = await Promise.all([Promise.all(opened.map(probeParticipant)), Promise.all(specified.logs.map(probeLog))])
    const prepared = probed.flatMap((each) => each.prepared)
    for (const { log } of logs) await requireLogInUse(log, prepared, deployment)
    const unavailable = [...probed, ...logs].flatMap(({ unavailable: each }) => (each === null ? [] : [each]))
    const found = [...probed, ...logs].flatMap(({ deployments }) => deployments)
    if (home !== null && (await home.log.decisions(gidPrefix(home.deployment), 1)).length > 0) found.push(home.deployment)
    const databases = probed.map(({ participant }) => participant)
    const deployments = await Promise.all(
      (deployment === undefined ? [...new Set(found)].sort() : [deployment]).map(async (name) => {
        const isOfApp = home?.deployment === name
        const allLogs = [...logs.map(({ log }) => log), ...(isOfApp ? [home.log] : [])]
        return { ...(await openDeployment({ deployment: name, databases, logs: allLogs })), isOfApp }
      }),
    )
    return {
      deployments,
      databases: handles.map(({ name }) => name),
      unavailable,
      mayHaveFiles: specified.app === null || others.length > 0,
      async listDoubts() {
        const lists = await Promise.all(deployments.map((opened) => listDoubts(opened)))
        return lists.flat().sort((a, b) => (a.since ?? Infinity) - (b.since ?? Infinity))
      },
      close,
    }
  } catch (error) {
    await close()
    throw error
  }
}

async function openAll(handles: readonly ParticipantHandle[]): Promise<Participant[]> {
  const results = await Promise.allSettled(handles.map((handle) => handle.connect({ branchesMax: 2 })))
  const opened = results.flatMap((result) => (result.status === 'fulfilled' ? [result.value] : []))
  const failed = results.find((result) => result.status === 'rejected')
  if (failed === undefined) return opened
  await closeAll(opened)
  throw failed.reason
}

async function closeAll(participants: readonly Participant[]): Promise<void> {
  await Promise.allSettled(participants.map((each) => each.close()))
}

interface ProbeResult {
  /** The participant itself or, if its database is unavailable, a stub whose calls fail immediately. */
  readonly participant: Participant
  /** The gids of the branches that are prepared in this database. */
  readonly prepared: readonly string[]
  readonly deployments: readonly string[]
  readonly unavailable: UnavailableDatabase | null
}

async function probeParticipant(participant: Participant): Promise<ProbeResult> {
  try {
    const [prepared, decisions] = await Promise.all([participant.prepared(''), participant.decisions('', decisionsMax)])
    return {
      participant,
      prepared: prepared.map(({ gid }) => gid),
      deployments: deploymentsOf([...prepared, ...decisions]),
      unavailable: null,
    }
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    const unavailable = { name: participant.name, code: error.code, message: error.message }
    return { participant: unavailableParticipant(participant, error), prepared: [], deployments: [], unavailable }
  }
}

async function probeLog(log: SpecifiedLog): Promise<Pick<ProbeResult, 'deployments' | 'unavailable'> & { readonly log: SpecifiedLog }> {
  try {
    return { log, deployments: deploymentsOf(await log.decisions('', decisionsMax)), unavailable: null }
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    const { name } = log
    const fail = (): Promise<never> => Promise.reject(error)
    return {
      log: { name, decision: fail, decideAbort: fail, decisions: fail, forget: fail },
      deployments: [],
      unavailable: { name, code: error.code, message: error.message },
    }
  }
}

/**
 * Throws 'log-unused' if a deployment has prepared transactions but has never used this decision log. If `only` is set,
 * only that deployment is checked.
 *
 * A deployment registers in its log before it prepares a branch. Call this after listing the prepared branches, so that
 * the registration is visible for each of them.
 */
async function requireLogInUse(log: SpecifiedLog, prepared: readonly string[], only: string | undefined): Promise<void> {
  const tags = [homeTag(log.name), registeredHomeTag(log.name)]
  const names = prepared.map(parseGid).flatMap((parts) => (parts !== null && tags.includes(parts.home) ? [parts.deployment] : []))
  for (const name of new Set(names)) {
    if ((only !== undefined && name !== only) || (await log.wasUsedBy?.(name)) !== false) continue
    throw new CliError(
      exitCodes.usage,
      'log-unused',
      `The deployment '${name}' has prepared transactions, but has never used the log '${log.name}' with the prefix '${log.prefix}' in this etcd.`,
      'Pass the URL and the --prefix that its coordinators use, or select another deployment with --deployment. If its log is permanently lost, pass only the databases, with --url.',
    )
  }
}

const deploymentsOf = (found: readonly { readonly gid: string }[]): string[] => found.flatMap(({ gid }) => deploymentOfKey(gid) ?? [])

/** Every call of this stub fails immediately with the original error, instead of waiting for the database again. */
function unavailableParticipant({ name, engine, canPrepare, canDecide }: Participant, error: HeadraceError): Participant {
  const known = { name, engine, canPrepare, canDecide }
  const fail = (): Promise<never> => Promise.reject(error)
  return new Proxy(known as Participant, {
    get: (target, property) => (property in target ? target[property as keyof Participant] : property === 'then' ? undefined : fail),
  })
}
