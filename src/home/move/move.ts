/**
 * Moves the home of a stopped app from its SQLite file to PostgreSQL, for `headrace migrate`.
 *
 *   1 Lock the file, so that no node is running or can start.
 *   2 Resolve the prepared branches on the servers, according to the file's decisions.
 *   3 Claim the database that becomes home, and write the file's contents to it in one transaction.
 *   4 Mark the file as 'closed'. From then on, a node refuses the file.
 *   5 Raise the epoch on the other servers, so that they refuse every copy of the file.
 *   6 Commit the transaction. This is the commit point of the move.
 *   7 Mark the file as 'moved'.
 *
 * Before step 4 the file is home, and after step 6 PostgreSQL is. In between, no node starts. If the process is killed,
 * the next run skips step 2 if the file is closed, and skips to step 7 if PostgreSQL has the home.
 *
 * The file is not deleted. Otherwise a node with the old definition would create an empty home in its place.
 */
import { basename } from 'node:path'
import { runSqliteSteps } from '../../connections/sqlite/migration-steps.ts'
import type { Decision, ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { claimGidOf, claimPrefix } from '../../databases/sql/ownership-claim-key.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { defaultHomeName, type HomeCounts } from '../contract.ts'
import { homeServerOf, isOnServer, otherServersOf } from '../file-locations.ts'
import { BatchNotes } from '../servers/batch-notes.ts'
import { deploymentOf } from '../servers/recovery.ts'
import { readLocations } from '../sqlite/database-locations.ts'
import { decisionLogOf } from '../sqlite/decision-log.ts'
import { AppFile } from '../sqlite/app-file.ts'
import { checkIntegrity } from '../sqlite/integrity-check.ts'
import { type FileMarker, moveStateOf, setMoveState } from '../sqlite/last-batch-marker.ts'
import { lockHomeAfterReaders } from '../sqlite/lock.ts'
import { Records } from '../sqlite/records/records.ts'
import { homeTables } from '../sqlite/tables.ts'
import { readExistingHome, removeUnusedHome, withParticipant } from './existing-home.ts'
import { contentsOf } from './file-contents.ts'
import { type MoveOptions, planMove } from './plan.ts'
import { writeHome } from './postgres-writer.ts'
import { decisionsMax, resolveBranches } from './resolve-branches.ts'

export interface MovedHome {
  readonly counts: HomeCounts
  /** True if the file was a copy in which `perform` is paused. It stays paused in PostgreSQL. */
  readonly isCopy: boolean
}

export type OnRows = (done: number, total: number) => void

/** Moves the file that `planMove` has found. Throws 'data-in-use' if a node is running, and the errors of `planMove`. */
export async function moveHome(path: string, options: MoveOptions, onRows: OnRows = () => {}): Promise<MovedHome> {
  const release = await lockHomeAfterReaders(path).catch((error: unknown) => {
    if (!HeadraceError.is(error) || error.code !== 'data-in-use' || error.details?.['isRead'] === true) throw error
    const message = `Home cannot move, because a running node or another headrace migrate has ${path} open. Stop that process first.`
    throw new HeadraceError('data-in-use', message, { details: { path }, cause: error })
  })
  let file: AppFile | null = null
  try {
    if ((await planMove(options))?.state !== 'pending') throw new HeadraceError('data-in-use', `Another process has just moved ${path}.`)
    const fileOptions = { name: 'home', path, schema: null }
    const opened = new AppFile(fileOptions, checkIntegrity(fileOptions, true, true))
    file = opened
    const handle = homeServerOf(options) as ParticipantHandle
    return await withParticipant(handle, options, (participant) => move(opened, participant as PostgresParticipant, options, onRows))
  } finally {
    file?.close()
    release()
  }
}

async function move(file: AppFile, participant: PostgresParticipant, options: MoveOptions, onRows: OnRows): Promise<MovedHome> {
  const marker = file.marker as FileMarker
  const { home: identity } = marker
  const isOpen = moveStateOf(file.database) === null
  const locations = readLocations(file.database)
  const otherFile = locations.find((each) => each.file !== null && each.file !== basename(file.path) && each.name !== marker.name)
  if (otherFile !== undefined)
    throw new HeadraceError(
      'data-diverged',
      `${file.path} is also the home of the SQLite database '${otherFile.name}'. Copy that database to a server, and start the app once without its file, before you move home.`,
      { details: { path: file.path } },
    )
  const existing = await readExistingHome(participant)
  if (existing !== null && existing.identity !== identity) await removeUnusedHome(participant, existing, options)
  await file.open()
  if (isOpen) await file.write(() => runSqliteSteps(file.database, homeTables, file.path))
  const records = new Records(file, marker, false)
  const counts = records.counts()
  if (existing?.identity !== identity) {
    const earlier = locations.flatMap(({ name, file: path }) => (path === null ? [name] : []))
    const servers = options.databases.filter(isOnServer).filter(({ name }) => earlier.includes(name))
    const others = otherServersOf(options).filter((each) => servers.includes(each))
    const inHome = servers.filter((each) => !others.includes(each)).map(({ name }) => name)
    if (isOpen)
      await resolveBranches({ identity, epoch: marker.epoch, decisions: decisionLogOf(defaultHomeName(earlier), file) }, servers, options)
    await participant.decideAbort(claimGidOf(options.app), [deploymentOf(identity)])
    crashPoint('move.after-claim')
    const total = counts.outcomes + counts.waiting + counts.dead + counts.events + records.events.deadSize + records.followUps.size
    let done = 0
    await writeHome(participant, contentsOf(file, records, decisionsToMove(file, records, inHome)), options, {
      async betweenPages(rows) {
        crashPoint('move.between-pages')
        done += rows
        onRows(done, total)
      },
      async close(epoch) {
        crashPoint('move.before-close')
        await setMoveState(file, 'closed')
        crashPoint('move.after-close')
        for (const handle of others) await withParticipant(handle, options, (server) => server.raiseEpochs([epoch]))
        crashPoint('move.before-decision')
      },
    })
    crashPoint('move.after-decision')
  }
  await setMoveState(file, 'moved')
  return { counts, isCopy: records.followUps.summary().location === 'copy' }
}

/**
 * Returns the file's decisions and notes, without the app's claim, which the database already has. The databases
 * `inHome` are no longer participants, so no later start could finish a decision with them or delete their notes.
 */
function decisionsToMove(file: AppFile, { decisions }: Records, inHome: readonly string[]): Decision[] {
  const deployment = deploymentOf((file.marker as FileMarker).home)
  const prefixes = [claimPrefix, ...inHome.map((name) => new BatchNotes('note', deployment, name).prefix)]
  return decisions
    .list('', decisionsMax)
    .filter(({ gid }) => !prefixes.some((prefix) => gid.startsWith(prefix)))
    .map((each) =>
      each.gid.startsWith(deployment) ? { ...each, participants: each.participants.filter((name) => !inHome.includes(name)) } : each,
    )
}
