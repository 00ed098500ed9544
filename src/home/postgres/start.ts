/**
 * Opens a home in PostgreSQL. Makes this process the owner, which fences off all previous owners. Then terminates the
 * previous owners' sessions to release their locks, and counts the waiting commands and events.
 */
import { randomBytes, randomUUID } from 'node:crypto'
import { hostname } from 'node:os'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { Row } from '../../databases/contract.ts'
import { holdEpochLock, lockIdOf } from '../../databases/postgres/epoch-locks.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { decisionPart } from '../../databases/postgres/system-tables/statements.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { HomeOptions } from '../contract.ts'
import { refuseOtherQueue } from '../command-queue-check.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { closeWithTimeout, deploymentOf, checkPrerequisites, retryWhileUnavailable } from '../servers/recovery.ts'
import { countWaiting, FencedWriter, type FencedWriterDependencies } from './fenced-writer.ts'
import { type StartState, PostgresHome } from './home.ts'
import { lockOwnerHeartbeat } from './cluster-statements.ts'
import { listFollowUps } from './follow-up-statements.ts'
import { readSealedHomes } from './sealed-outcomes.ts'
import * as sql from './statements.ts'
import { initialRotation, parseRotation } from './table-rotation.ts'

/** One connection is for the batch, and the others are for lookups. The pool adds two, which remain for other work. */
const connectionsMax = 4
/** How long a node that is paused in the middle of a takeover can block the other nodes. */
const idleMsMax = 1_000
/** A competing takeover finishes within this time, so a session that locks home's row for longer is not taking over. */
const lockTimeoutMs = 1_500

export interface Takeover {
  readonly node: string
  /** The new owner's name. It is different each time that home is opened. */
  readonly owner: string
  /**
   * Checks home's current state, and throws if the takeover must not proceed. `row` is undefined for a new home.
   *
   * `heartbeat` is the last heartbeat of the current owner's node, which cannot write another heartbeat during the
   * takeover. It is undefined if that node has left the cluster.
   */
  readonly check: (row: Row | undefined, heartbeat: Row | undefined) => void
  readonly committed?: FencedWriterDependencies['committed']
}

/**
 * Opens home as its new owner. Throws 'database-claimed', 'database-unfit', 'queue-differs' or 'tables-missing'. Throws
 * 'engine-unavailable' if the server is still unreachable after `databaseWaitMs`.
 */
export async function openPostgresHome(options: HomeOptions, handle: ParticipantHandle, takeover?: Takeover): Promise<PostgresHome> {
  const participant = (await handle.connect({ branchesMax: connectionsMax, app: options.app })) as PostgresParticipant
  try {
    const deadline = performance.now() + options.databaseWaitMs
    // If `takeover` is given, this node has already checked and set up the database, in `sharePostgresHome`.
    const ready = async (): Promise<void> => (takeover === undefined ? prepareHomeDatabase(participant, options) : undefined)
    const { node, owner, check } = takeover ?? { node: hostname(), owner: randomUUID(), check: () => {} }
    let interrupted = false
    const checkAndRecord: Takeover['check'] = (row, heartbeat) => {
      check(row, heartbeat)
      // If home's row already names this owner, an earlier attempt committed but its response was lost. Keep its `interrupted`.
      if (row?.['owner'] !== owner) interrupted = row !== undefined && row['closed'] !== true
    }
    const attemptTakeover = (): Promise<TakeoverResult> =>
      ready().then(() => takeOverWithRetry(participant, options, { ...takeover, node, owner, check: checkAndRecord }))
    const taken = await retryWhileUnavailable(attemptTakeover, deadline, options)
    return new PostgresHome({ ...taken, participant, interrupted }, options)
  } catch (error) {
    await closeWithTimeout(participant)
    throw error
  }
}

/**
 * Throws 'database-unfit' if this database cannot be used as home. Upgrades older versions of home's tables, unless
 * they belong to another app.
 */
export async function prepareHomeDatabase(
  participant: PostgresParticipant,
  options: Pick<HomeOptions, 'app' | 'queue' | 'isRoot' | 'databaseWaitMs'>,
): Promise<void> {
  await checkPrerequisites(participant, options.app, async () => void (await participant.query([sql.oldestCommand()])), true)
  if (!(await participant.hasPendingSteps())) return
  refuseOtherHome(participant.name, (await participant.query([sql.selectHomeUnlocked()]))[0]?.rows[0], options)
  await participant.applyPendingSteps(options.databaseWaitMs)
}

/**
 * Returns the app name that a sealed home records. A node without partitions refuses the home by this name.
 * The text is stored, so it must never change.
 */
export const sealedAppName = (app: string): string => `${app} (sealed: the app has partitions, which need a later release)`

/**
 * Throws 'database-claimed' if home belongs to another app, 'home-sealed' if partitions have replaced it, and
 * 'queue-differs' if it records a different command queue.
 */
export function refuseOtherHome(name: string, row: Row | undefined, options: Pick<HomeOptions, 'app' | 'queue' | 'isRoot'>): void {
  const { app, queue, isRoot = false } = options
  const where = `PostgreSQL '${name}'`
  if (row?.['app'] === sealedAppName(app)) {
    if (isRoot) return
    const message = `The app '${app}' has partitions in ${where}. Start a version that has partitions and partitionBy. If the database is a shard, list it in urls.`
    throw new HeadraceError('home-sealed', message, { details: { database: name } })
  }
  if (row !== undefined && row['app'] !== app) {
    const [other] = String(row['app']).split(' ')
    throw new HeadraceError(
      'database-claimed',
      `${where} is the home of the app '${other}'. Give the app '${app}' a database of its own, or give each of the two apps its own headraceSchema. An app without a headraceSchema uses the tables that were created first.`,
      { details: { database: name, owner: other } },
    )
  }
  refuseOtherQueue(where, (row?.['queue'] ?? null) as string | null, queue)
}

/**
 * Takes over home, and retries once in two cases:
 * - The session was lost after the server had responded. The server is probably still available: it may only have
 *   terminated the session for being idle while this process was paused.
 * - A leftover session holds the lock on home's row. The previous owner's sessions are terminated before the retry.
 */
async function takeOverWithRetry(participant: PostgresParticipant, options: HomeOptions, takeover: Takeover): Promise<TakeoverResult> {
  let hasResponded = false
  const check: Takeover['check'] = (row, heartbeat) => {
    takeover.check(row, heartbeat)
    hasResponded = true
  }
  try {
    return await takeOver(participant, options, { ...takeover, check })
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    if (error.code === 'row-locked') await endOwnerSessions(participant, options, takeover)
    else if (!hasResponded || !error.retryable || error.code === 'home-taken') throw error
    return takeOver(participant, options, takeover)
  }
}

/**
 * Terminates the previous owner's sessions. After a power cut in the middle of a commit, the server waits for the rest
 * of the message while home's row stays locked. This can last for hours, because none of the server's timeouts applies
 * in that state.
 */
async function endOwnerSessions(participant: PostgresParticipant, options: HomeOptions, { check }: Takeover): Promise<void> {
  const [selected, heartbeats] = await participant.query([sql.selectHomeUnlocked(), lockOwnerHeartbeat()])
  const row = selected?.rows[0]
  check(row, heartbeats?.rows[0])
  refuseOtherHome(participant.name, row, options)
  if (row !== undefined) await participant.terminateOlderSessions(lockIdOf(String(row['identity'])), Number(row['epoch']) + 1)
}

/**
 * Returns statements that check that home's tables are readable. They run before the takeover commits, so that a node
 * that cannot read the tables does not keep other nodes from owning home.
 */
const readChecks = (): PipelineStatement[] => [
  sql.waitingAfter(0, 0, 0),
  sql.deadLetters(0, 0),
  sql.firstEvents(0, 0),
  listFollowUps({ after: 0, limit: 0 }),
]

type TakeoverResult = Omit<StartState, 'participant' | 'interrupted'>

async function takeOver(
  participant: PostgresParticipant,
  options: HomeOptions,
  { node, owner, check, committed }: Takeover,
): Promise<TakeoverResult> {
  const { app, queue, statementTimeoutMs } = options
  const { name } = participant
  // Keep the lock timeout below the statement timeout, so that the error shows that the statement was waiting for a lock.
  const waitMs = Math.min(lockTimeoutMs, Math.ceil(statementTimeoutMs / 2))
  const branch = await participant.begin({ gid: 'home', statementTimeoutMs, lockTimeoutMs: waitMs })
  try {
    const [, selected, heartbeats, unfinished] = await branch.query([
      sql.endIfIdle(idleMsMax),
      sql.selectHomeForUpdate(),
      lockOwnerHeartbeat(),
      sql.unfinishedBatches(),
      ...readChecks(),
    ])
    const row = selected?.rows[0]
    check(row, heartbeats?.rows[0])
    refuseOtherHome(name, row, options)
    // A change of the number of partitions creates the new homes itself. If one is missing, a failover has lost that change.
    if (row === undefined && options.partition?.sealedSchemas?.length)
      throw new HeadraceError('partitions-differ', `PostgreSQL '${name}' has lost the last change of the number of partitions.`)
    const queueNow = queue === null ? ((row?.['queue'] ?? null) as string | null) : queue.name
    const identity = String(row?.['identity'] ?? randomUUID())
    const lock = lockIdOf(identity)
    const homeRow: sql.HomeRow = {
      owner,
      epoch: Number(row?.['epoch'] ?? 0) + 1,
      batch: Number(row?.['batch'] ?? 0),
      position: Number(row?.['position'] ?? 0),
      openMs: Number(row?.['open_ms'] ?? 0),
      rotation: row === undefined ? initialRotation : parseRotation(String(row['turns'])),
      tried: (row?.['tried'] ?? null) as number | null,
      closed: false,
    }
    const sealed = await readSealedHomes(participant, options.partition?.sealedSchemas ?? [], (parts) => branch.query(parts))
    const lastAttempted =
      homeRow.tried === null ? [] : sql.entriesIn((await branch.query([sql.commandsAt([homeRow.tried])]))[0]?.rows ?? [])
    // The claim prevents a SQLite home from using this database. Inserting it fails if a SQLite home already does.
    const claim = decisionPart({ gid: claimGidOf(app), verdict: 'abort', participants: [deploymentOf(identity)], decidedAt: Date.now() })
    const secret = randomBytes(32).toString('base64url')
    crashPoint('take.before-commit')
    await branch.commitWith(
      row === undefined
        ? [claim, sql.insertHome(app, identity, secret, node, homeRow, queueNow)]
        : // Mark this session with the previous epoch by acquiring that epoch's advisory lock. If this takeover is abandoned and the session stays open, the next owner then finds and terminates the session.
          [holdEpochLock(lock, homeRow.epoch - 1), sql.takeOverHome(node, homeRow, queueNow)],
    )
    crashPoint('take.after-commit')
    await participant.terminateOlderSessions(lock, homeRow.epoch)
    const counts = await countWaiting(participant)
    return {
      identity,
      lock,
      writer: new FencedWriter({ participant, initialRow: homeRow, lock, statementTimeoutMs, committed }, counts),
      lastAttempted: lastAttempted[0] ?? null,
      sealed,
      unfinished: sql.unfinishedBatchesIn(unfinished?.rows ?? []),
    }
  } catch (error) {
    await branch.abort()
    if (!HeadraceError.is(error) || error.code !== 'gid-taken') throw error
    // The claim already exists. Either another node has just created home, or the database belongs to a home in a file.
    const [created] = await participant.query([sql.selectHomeForUpdate()])
    if (created?.rows.length === 1) throw new HeadraceError('home-taken')
    throw new HeadraceError(
      'database-claimed',
      `PostgreSQL '${name}' belongs to the app '${app}', whose home is a SQLite file or another database. Start the app on that home, or move the file's home here: name this database as home, and run headrace migrate with the app's data directory (--data). If that home is permanently lost, release the database with headrace migrate --release.`,
      { details: { database: name }, cause: error },
    )
  }
}
