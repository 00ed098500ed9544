/**
 * The *file marker* is a row in each SQLite file that records which home the file belongs to, and the file's last
 * batch. Every commit of home updates the marker of home and of each file that it changes, in the same transaction as
 * the changes. So the marker is correct after any crash.
 *
 * `batch` counts the commits of home. `moved` is a batch that has been checkpointed from the WAL into the main file.
 * When SQLite restarts a WAL, all earlier commits are in the main file. So if the marker that is read without the WAL
 * has a batch below `moved`, the main file is an old copy that was placed next to a newer WAL. SQLite would open such a
 * pair without an error.
 */
import { pathToFileURL } from 'node:url'
import { crc32 } from 'node:zlib'
import { DatabaseSync, type StatementSync } from 'node:sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { lastVersion, refuseNewer, type Tables } from '../../connections/migration-steps.ts'
import { homeTables, markerSignature, secondaryTables } from './tables.ts'

/** The operations on a file that are needed to write its marker. */
interface MarkedFile {
  readonly name: string
  readonly path: string
  /** This process's copy of the marker. */
  marker: FileMarker | null
  statement(text: string): StatementSync
  afterCommit(action: () => void): void
}

export interface FileMarker {
  /** The identity of home. It is generated once, when home is created. */
  readonly home: string
  /** The name that the app uses for this database. */
  readonly name: string
  readonly epoch: number
  readonly batch: number
  readonly moved: number

  /** The highest position that has been assigned to a command. This field and all following fields are null in a file other than home. */
  readonly position: number | null
  /** The total time that home has been open since its creation. Outcomes expire by this clock. */
  readonly openMs: number | null
  /** 1 while an owner has home open. A new owner that finds 1 knows that the previous owner crashed. */
  readonly open: number | null
  /** The position of the command that is being retried alone, a `triedBatch`, or null. */
  readonly tried: number | null
  /** The name of the queue that the app's commands go through, or null if there is none. */
  readonly queue: string | null
}

type MarkerRow = Omit<FileMarker, 'openMs'> & { readonly format: string; readonly open_ms: number | null; readonly crc: number }

const tablesOf = ({ position }: Pick<FileMarker, 'position'>): Tables => (position === null ? secondaryTables : homeTables)

function crcOf({ home, name, epoch, batch, moved, position, openMs, open, tried, queue }: FileMarker): number {
  return crc32(`${home} ${name} ${epoch} ${batch} ${moved} ${position} ${openMs} ${open} ${tried} ${queue}`)
}

/**
 * The formats of a home that is moving to PostgreSQL, or has moved there (../move/move.ts). A node refuses
 * a file that has one of them.
 */
const moveFormats = { closed: `${markerSignature}7001`, moved: `${markerSignature}7002` } as const
export type MoveState = keyof typeof moveFormats

/** Returns how far the move of a home has progressed, or null if the home is not moving. The file must have a marker. */
export function moveStateOf(database: DatabaseSync): MoveState | null {
  const { format } = database.prepare('select format from headrace_home').get() as MarkerRow
  return format === moveFormats.closed ? 'closed' : format === moveFormats.moved ? 'moved' : null
}

export async function setMoveState(
  file: MarkedFile & { write(action: () => void): Promise<void>; truncateWal(): void },
  state: MoveState,
): Promise<void> {
  await file.write(() => void file.statement('update headrace_home set format = ?').run(moveFormats[state]))
  // Move the change from the WAL into the main file, because users copy the file without its WAL.
  file.truncateWal()
}

const moveRefusals: Readonly<Record<MoveState, string>> = {
  closed: 'was being moved to PostgreSQL, and the move was interrupted. Run headrace migrate again, with the same arguments, to finish it.',
  moved: 'has moved to PostgreSQL, and is no longer used. Name that database as home in defineApp.',
}

/** Returns null if the file has no marker. Throws 'data-version' or 'data-corrupt', or 'home-moved' unless `mayMove` is true. */
export function readMarker(database: DatabaseSync, path: string, mayMove = false): FileMarker | null {
  if (database.prepare("select 1 from sqlite_master where name = 'headrace_home'").get() === undefined) return null
  const row = database.prepare('select * from headrace_home').get() as MarkerRow | undefined
  if (row === undefined) return null
  const { format, home, name, epoch, batch, moved, position, open_ms: openMs, open, tried, queue, crc } = row
  const move = moveStateOf(database)
  if (move === null) refuseNewer(tablesOf({ position }), path, Number(format.slice(markerSignature.length)), { details: { path } })
  else if (!mayMove) throw new HeadraceError('home-moved', `The home in ${path} ${moveRefusals[move]}`, { details: { path } })
  const marker = { home, name, epoch, batch, moved, position, openMs, open, tried, queue }
  if (crcOf(marker) !== crc)
    throw new HeadraceError(
      'data-corrupt',
      `The table headrace_home of ${path} is damaged: its checksum is wrong. Restore the file from a backup; nothing was changed.`,
    )
  return marker
}

/** The table in which version 0.1.0 recorded the file's last batch. It has one row for each journal that wrote to the file. */
export const journalTable = 'headrace_partition'

/** Returns the file's last batch from each journal. The keys consist of the journal's identity and the database name. */
export function journalMarkers(database: DatabaseSync): Map<string, number> {
  if (database.prepare("select 1 from pragma_table_info(?) where name = 'scope'").get(journalTable) === undefined) return new Map()
  const rows = database.prepare(`select scope, batch from ${journalTable}`).all() as { scope: string; batch: number }[]
  return new Map(rows.map(({ scope, batch }) => [scope, batch]))
}

/**
 * Opens only the main database file, without its WAL and without locks. Do not read the file with node:fs instead:
 * closing that descriptor would release all locks that SQLite holds on the file in this process.
 */
export function openImmutable(path: string): DatabaseSync {
  return new DatabaseSync(immutableUrl(path), { readOnly: true })
}

export function immutableUrl(path: string): URL {
  const url = pathToFileURL(path)
  url.search = 'immutable=1'
  return url
}

/** Returns null if the batch cannot be read, for example during a checkpoint. */
export function batchWithoutWal(path: string): number | null {
  let database: DatabaseSync | null = null
  try {
    database = openImmutable(path)
    return readMarker(database, path)?.batch ?? 0
  } catch {
    return null
  } finally {
    database?.close()
  }
}

/** The file must have no marker yet. */
export function insertMarker(file: MarkedFile, marker: FileMarker): void {
  const { home, name, epoch, batch, moved, position, openMs, open, tried, queue } = marker
  file
    .statement(
      'insert into headrace_home (one, format, home, name, epoch, batch, moved, position, open_ms, open, tried, queue, crc) values (1, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)',
    )
    .run(
      markerSignature + lastVersion(tablesOf(marker)),
      home,
      name,
      epoch,
      batch,
      moved,
      position,
      openMs,
      open,
      tried,
      queue,
      crcOf(marker),
    )
  file.afterCommit(() => {
    file.marker = marker
  })
}

/** Must run in the transaction of the changes that the marker describes. Throws 'fenced' if another owner has updated it. */
export function updateMarker(file: MarkedFile, change: Partial<Omit<FileMarker, 'home' | 'name'>>): void {
  const before = file.marker as FileMarker
  const marker = { ...before, ...change }
  const { epoch, batch, moved, position, openMs, open, tried, queue } = marker
  const { changes } = file
    .statement(
      'update headrace_home set epoch = ?, batch = ?, moved = ?, position = ?, open_ms = ?, open = ?, tried = ?, queue = ?, crc = ? where one = 1 and epoch = ? and batch = ?',
    )
    .run(epoch, batch, moved, position, openMs, open, tried, queue, crcOf(marker), before.epoch, before.batch)
  if (Number(changes) !== 1)
    throw new HeadraceError(
      'fenced',
      `Another owner has taken over SQLite '${file.name}' (${file.path}) after epoch ${before.epoch}. This node must stop.`,
      { details: { database: file.name, epoch: before.epoch } },
    )
  file.afterCommit(() => {
    file.marker = marker
  })
}
