/**
 * Opens home in PostgreSQL: makes it ours, which refuses every owner before us,
 * ends what their sessions still hold, and reads what waits.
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
import { refuseOtherQueue } from '../queue-binding.ts'
import { claimGidOf } from '../../databases/sql/database-claim.ts'
import { closeWithTimeout, deploymentOf, checkPrerequisites, retryWhileUnavailable } from '../servers/recovery.ts'
import { countWaiting, FencedWriter, type FencedWriterDependencies } from './fenced-writer.ts'
import { type StartState, PostgresHome } from './home.ts'
import { lockOwnerHeartbeat } from './cluster-statements.ts'
import * as sql from './statements.ts'
import { initialRotation, parseRotation } from './table-rotation.ts'

/** One for the batch, the others for what is asked beside it. */
const connectionsMax = 4
/** A node that stands still while it takes home keeps the others from it for so long, in milliseconds. */
const idleMsMax = 1_000
/** Who has home for longer is no node that takes it, or has taken it by then, in milliseconds. */
const lockTimeoutMs = 1_500

/** Who takes home. */
export interface Takeover {
  readonly node: string
  /** Another one for each opening. */
  readonly owner: string
  /**
   * Whether home is to be taken as it is found; throws when it is not. `row` is undefined for a new home.
   * `heartbeat` is the last one of the node that owns it, which gives no other meanwhile; undefined when it has left.
   */
  readonly check: (row: Row | undefined, heartbeat: Row | undefined) => void
  readonly committed?: FencedWriterDependencies['committed']
}

/** Throws 'database-claimed', 'database-unfit', 'queue-differs', 'tables-missing', and 'engine-unavailable' after `databaseWaitMs`. */
export async function openPostgresHome(options: HomeOptions, handle: ParticipantHandle, takeover?: Takeover): Promise<PostgresHome> {
  const participant = (await handle.connect({ branchesMax: connectionsMax, app: options.app })) as PostgresParticipant
  try {
    const deadline = performance.now() + options.databaseWaitMs
    // Who shares home has looked whether it is fit.
    const ready = async (): Promise<void> => (takeover === undefined ? prepareHomeDatabase(participant, options) : undefined)
    const { node, owner, check } = takeover ?? { node: hostname(), owner: randomUUID(), check: () => {} }
    let interrupted = false
    const checkAndRecord: Takeover['check'] = (row, heartbeat) => {
      check(row, heartbeat)
      // When this one has taken it, and the answer was lost, the first look has told.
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

/** Throws 'database-unfit' where home cannot be in this database. Upgrades older tables, unless they are those of another app. */
export async function prepareHomeDatabase(
  participant: PostgresParticipant,
  options: Pick<HomeOptions, 'app' | 'queue' | 'databaseWaitMs'>,
): Promise<void> {
  await checkPrerequisites(participant, options.app, async () => void (await participant.query([sql.oldestCommand()])), true)
  if (!(await participant.hasPendingSteps())) return
  refuseOtherHome(participant.name, (await participant.query([sql.selectHomeUnlocked()]))[0]?.rows[0], options)
  await participant.applyPendingSteps(options.databaseWaitMs)
}

/** Throws 'database-claimed' and 'queue-differs': home is that of another app, or takes its commands from elsewhere. */
export function refuseOtherHome(name: string, row: Row | undefined, { app, queue }: Pick<HomeOptions, 'app' | 'queue'>): void {
  const where = `PostgreSQL '${name}'`
  if (row !== undefined && row['app'] !== app)
    throw new HeadraceError(
      'database-claimed',
      `${where} is the home of the app '${row['app']}'. Give the app '${app}' a database of its own, or give each of the two apps its own headraceSchema. An app without a headraceSchema uses the tables that were created first.`,
      { details: { database: name, owner: String(row['app']) } },
    )
  refuseOtherQueue(where, (row?.['queue'] ?? null) as string | null, queue)
}

/**
 * Once more when the session was lost after home had answered: the server ends it when
 * this process stands still, and is there. And when a session that is left has home.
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
 * After a power cut in the middle of a commit, the server waits for the rest of the
 * message, with home locked: for hours, since none of its time limits counts there.
 */
async function endOwnerSessions(participant: PostgresParticipant, options: HomeOptions, { check }: Takeover): Promise<void> {
  const [selected, heartbeats] = await participant.query([sql.selectHomeUnlocked(), lockOwnerHeartbeat()])
  const row = selected?.rows[0]
  check(row, heartbeats?.rows[0])
  refuseOtherHome(participant.name, row, options)
  if (row !== undefined) await participant.terminateOlderSessions(lockIdOf(String(row['identity'])), Number(row['epoch']) + 1)
}

/** What cannot be read keeps nobody else from home. */
const readChecks = (): PipelineStatement[] => [sql.waitingAfter(0, 0, 0), sql.deadLetters(0, 0), sql.firstEvents(0, 0)]

type TakeoverResult = Omit<StartState, 'participant' | 'interrupted'>

async function takeOver(
  participant: PostgresParticipant,
  options: HomeOptions,
  { node, owner, check, committed }: Takeover,
): Promise<TakeoverResult> {
  const { app, queue, statementTimeoutMs } = options
  const { name } = participant
  // The wait for home ends before the statement does, and so tells what it waited for.
  const waitMs = Math.min(lockTimeoutMs, Math.ceil(statementTimeoutMs / 2))
  const branch = await participant.begin({ gid: 'home', statementTimeoutMs, lockTimeoutMs: waitMs })
  try {
    const [, selected, heartbeats] = await branch.query([
      sql.endIfIdle(idleMsMax),
      sql.selectHomeForUpdate(),
      lockOwnerHeartbeat(),
      ...readChecks(),
    ])
    const row = selected?.rows[0]
    check(row, heartbeats?.rows[0])
    refuseOtherHome(name, row, options)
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
    const lastAttempted =
      homeRow.tried === null ? [] : sql.entriesIn((await branch.query([sql.commandsAt([homeRow.tried])]))[0]?.rows ?? [])
    // The claim keeps a home in a file from taking the database, and tells when one has it.
    const claim = decisionPart({ gid: claimGidOf(app), verdict: 'abort', participants: [deploymentOf(identity)], decidedAt: Date.now() })
    const secret = randomBytes(32).toString('base64url')
    crashPoint('take.before-commit')
    await branch.commitWith(
      row === undefined
        ? [claim, sql.insertHome(app, identity, secret, node, homeRow, queueNow)]
        : // Under the epoch before: whoever takes home next ends this session if it is left.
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
    }
  } catch (error) {
    await branch.abort()
    if (!HeadraceError.is(error) || error.code !== 'gid-taken') throw error
    // Another node has made the home in the same moment, or a home in a file has the claim.
    const [created] = await participant.query([sql.selectHomeForUpdate()])
    if (created?.rows.length === 1) throw new HeadraceError('home-taken')
    throw new HeadraceError(
      'database-claimed',
      `PostgreSQL '${name}' belongs to the app '${app}', whose home is a SQLite file. Start the app on that file. If the file is permanently lost, release the database with headrace migrate --release.`,
      { details: { database: name }, cause: error },
    )
  }
}
