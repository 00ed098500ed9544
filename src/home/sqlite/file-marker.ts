/**
 * The mark of a SQLite file: whose it is, and how far it has come. Every commit
 * of home changes the mark of home's own file, and that of each file it changes,
 * in the same transaction; so the mark tells the truth after any crash.
 *
 * `batch` counts the commits of home. `moved` is a batch that the file itself
 * has, without its log. When a log is begun anew, everything before it is in the
 * file; so a file whose own mark, read without the log, is below `moved` is an
 * old copy that was put beside a newer log. SQLite would open the two without a word.
 */
import { pathToFileURL } from 'node:url'
import { crc32 } from 'node:zlib'
import { DatabaseSync, type DatabaseSyncInstance, type StatementSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { lastVersion, refuseNewer, type Tables } from '../../connections/migration-steps.ts'
import { homeTables, markerSignature, secondaryTables } from './tables.ts'

/** What the mark needs of the file that it stands in. */
interface MarkedFile {
  readonly name: string
  readonly path: string
  /** As this process has it. */
  marker: FileMarker | null
  run(text: string): StatementSyncInstance
  afterCommit(action: () => void): void
}

export interface FileMarker {
  /** The identity of home: made with it, and never again. */
  readonly home: string
  /** The name of the database in its app. */
  readonly name: string
  readonly epoch: number
  readonly batch: number
  readonly moved: number

  /** The highest position that was given out. Null in a file that is not home, as all that follows. */
  readonly position: number | null
  /** How long home was open in all its life, in milliseconds: the clock that outcomes expire by. */
  readonly openMs: number | null
  /** 1 while an owner has it open: the next owner finds 1 after a crash. */
  readonly open: number | null
  /** The command that is tried alone. */
  readonly tried: number | null
  /** The queue that commands come from. */
  readonly queue: string | null
}

type MarkerRow = Omit<FileMarker, 'openMs'> & { readonly format: string; readonly open_ms: number | null; readonly crc: number }

const tablesOf = ({ position }: Pick<FileMarker, 'position'>): Tables => (position === null ? secondaryTables : homeTables)

function crcOf({ home, name, epoch, batch, moved, position, openMs, open, tried, queue }: FileMarker): number {
  return crc32(`${home} ${name} ${epoch} ${batch} ${moved} ${position} ${openMs} ${open} ${tried} ${queue}`)
}

/** The mark as a connection sees it; null when there is none. Throws 'data-version' and 'data-corrupt'. */
export function readMarker(database: DatabaseSyncInstance, path: string): FileMarker | null {
  if (database.prepare("select 1 from sqlite_master where name = 'headrace_home'").get() === undefined) return null
  const row = database.prepare('select * from headrace_home').get() as MarkerRow | undefined
  if (row === undefined) return null
  const { format, home, name, epoch, batch, moved, position, open_ms: openMs, open, tried, queue, crc } = row
  refuseNewer(tablesOf({ position }), path, Number(format.slice(markerSignature.length)), { details: { path } })
  const marker = { home, name, epoch, batch, moved, position, openMs, open, tried, queue }
  if (crcOf(marker) !== crc)
    throw new HeadraceError(
      'data-corrupt',
      `The table headrace_home of ${path} is damaged: its checksum is wrong. Restore the file from a backup; nothing was changed.`,
    )
  return marker
}

/** What the first release had for a mark: a row for each journal that has written the file. */
export const journalTable = 'headrace_partition'

/** The batch that the file has of each, by the identity of the journal and the name of the database. */
export function journalMarkers(database: DatabaseSyncInstance): Map<string, number> {
  if (database.prepare("select 1 from pragma_table_info(?) where name = 'scope'").get(journalTable) === undefined) return new Map()
  const rows = database.prepare(`select scope, batch from ${journalTable}`).all() as { scope: string; batch: number }[]
  return new Map(rows.map(({ scope, batch }) => [scope, batch]))
}

/**
 * Opens the bytes of a file alone: no log, and no lock. Not by node:fs: a process
 * that closes a file by itself loses all locks that SQLite holds for it there.
 */
export function openImmutable(path: string): DatabaseSyncInstance {
  return new DatabaseSync(immutableUrl(path), { readOnly: true })
}

export function immutableUrl(path: string): URL {
  const url = pathToFileURL(path)
  url.search = 'immutable=1'
  return url
}

/** The batch that the file itself has, without its log; null when that cannot be read, as in the middle of a checkpoint. */
export function batchWithoutWal(path: string): number | null {
  let database: DatabaseSyncInstance | null = null
  try {
    database = openImmutable(path)
    return readMarker(database, path)?.batch ?? 0
  } catch {
    return null
  } finally {
    database?.close()
  }
}

/** Writes the first mark of a file. */
export function insertMarker(file: MarkedFile, marker: FileMarker): void {
  const { home, name, epoch, batch, moved, position, openMs, open, tried, queue } = marker
  file
    .run(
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

/** Moves the mark, in the transaction of what it tells of. Throws 'fenced' when another owner has moved it. */
export function updateMarker(file: MarkedFile, change: Partial<Omit<FileMarker, 'home' | 'name'>>): void {
  const before = file.marker as FileMarker
  const marker = { ...before, ...change }
  const { epoch, batch, moved, position, openMs, open, tried, queue } = marker
  const { changes } = file
    .run(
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
