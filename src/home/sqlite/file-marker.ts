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
import { homeTables, markSign, sideTables } from './tables.ts'

/** What the mark needs of the file that it stands in. */
interface MarkedFile {
  readonly name: string
  readonly path: string
  /** As this process has it. */
  mark: Mark | null
  run(text: string): StatementSyncInstance
  afterCommit(action: () => void): void
}

export interface Mark {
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

type MarkRow = Omit<Mark, 'openMs'> & { readonly format: string; readonly open_ms: number | null; readonly crc: number }

const tablesOf = ({ position }: Pick<Mark, 'position'>): Tables => (position === null ? sideTables : homeTables)

function crcOf({ home, name, epoch, batch, moved, position, openMs, open, tried, queue }: Mark): number {
  return crc32(`${home} ${name} ${epoch} ${batch} ${moved} ${position} ${openMs} ${open} ${tried} ${queue}`)
}

/** The mark as a connection sees it; null when there is none. Throws 'data-version' and 'data-corrupt'. */
export function readMark(database: DatabaseSyncInstance, path: string): Mark | null {
  if (database.prepare("select 1 from sqlite_master where name = 'headrace_home'").get() === undefined) return null
  const row = database.prepare('select * from headrace_home').get() as MarkRow | undefined
  if (row === undefined) return null
  const { format, home, name, epoch, batch, moved, position, open_ms: openMs, open, tried, queue, crc } = row
  refuseNewer(tablesOf({ position }), path, Number(format.slice(markSign.length)), { details: { path } })
  const mark = { home, name, epoch, batch, moved, position, openMs, open, tried, queue }
  if (crcOf(mark) !== crc)
    throw new HeadraceError(
      'data-corrupt',
      `The table headrace_home of ${path} is damaged: its checksum is wrong. Restore the file from a backup; nothing was changed.`,
    )
  return mark
}

/** What the first release had for a mark: a row for each journal that has written the file. */
export const journalTable = 'headrace_partition'

/** The batch that the file has of each, by the identity of the journal and the name of the database. */
export function journalMarks(database: DatabaseSyncInstance): Map<string, number> {
  if (database.prepare("select 1 from pragma_table_info(?) where name = 'scope'").get(journalTable) === undefined) return new Map()
  const rows = database.prepare(`select scope, batch from ${journalTable}`).all() as { scope: string; batch: number }[]
  return new Map(rows.map(({ scope, batch }) => [scope, batch]))
}

/**
 * Opens the bytes of a file alone: no log, and no lock. Not by node:fs: a process
 * that closes a file by itself loses all locks that SQLite holds for it there.
 */
export function openAsItIs(path: string): DatabaseSyncInstance {
  return new DatabaseSync(urlAsItIs(path), { readOnly: true })
}

export function urlAsItIs(path: string): URL {
  const url = pathToFileURL(path)
  url.search = 'immutable=1'
  return url
}

/** The batch that the file itself has, without its log; null when that cannot be read, as in the middle of a checkpoint. */
export function batchWithoutLog(path: string): number | null {
  let database: DatabaseSyncInstance | null = null
  try {
    database = openAsItIs(path)
    return readMark(database, path)?.batch ?? 0
  } catch {
    return null
  } finally {
    database?.close()
  }
}

/** Writes the first mark of a file. */
export function insertMark(file: MarkedFile, mark: Mark): void {
  const { home, name, epoch, batch, moved, position, openMs, open, tried, queue } = mark
  file
    .run(
      'insert into headrace_home (one, format, home, name, epoch, batch, moved, position, open_ms, open, tried, queue, crc) values (1, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)',
    )
    .run(markSign + lastVersion(tablesOf(mark)), home, name, epoch, batch, moved, position, openMs, open, tried, queue, crcOf(mark))
  file.afterCommit(() => {
    file.mark = mark
  })
}

/** Moves the mark, in the transaction of what it tells of. Throws 'fenced' when another owner has moved it. */
export function moveMark(file: MarkedFile, change: Partial<Omit<Mark, 'home' | 'name'>>): void {
  const before = file.mark as Mark
  const mark = { ...before, ...change }
  const { epoch, batch, moved, position, openMs, open, tried, queue } = mark
  const { changes } = file
    .run(
      'update headrace_home set epoch = ?, batch = ?, moved = ?, position = ?, open_ms = ?, open = ?, tried = ?, queue = ?, crc = ? where one = 1 and epoch = ? and batch = ?',
    )
    .run(epoch, batch, moved, position, openMs, open, tried, queue, crcOf(mark), before.epoch, before.batch)
  if (Number(changes) !== 1)
    throw new HeadraceError(
      'fenced',
      `Another owner has taken over SQLite '${file.name}' (${file.path}) after epoch ${before.epoch}. This node must stop.`,
      { details: { database: file.name, epoch: before.epoch } },
    )
  file.afterCommit(() => {
    file.mark = mark
  })
}
