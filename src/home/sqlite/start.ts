/**
 * Opens home and the other files of an app. First everything is looked at, and
 * nothing is written; a start that is refused leaves every byte as it was. Then
 * home is taken, and each file is brought to where home says it is.
 *
 * What the mark of another file can say (file-marker.ts):
 * - the same home, as far as home or behind it: it gets the redo that it lacks;
 * - behind the redo that is left, or none though home knows the file: the file
 *   is an old copy or another one: refused;
 * - another home: refused;
 * - ahead of home: home has lost commits: refused.
 */
import { randomInt, randomUUID } from 'node:crypto'
import { statfsSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { freeName, type HomeOptions } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { refuseOtherQueue } from '../queue-binding.ts'
import { examine, type FileOptions } from './integrity-check.ts'
import { AppFile, ownError } from './file.ts'
import { type Found, SqliteHome } from './home.ts'
import { lockHomeSoon } from './lock.ts'
import { insertMark, journalMarks, journalTable, type Mark, moveMark } from './file-marker.ts'
import { SideFile } from './redo/secondary-file.ts'
import { writeClaim, writePlaces } from './database-locations.ts'
import { Records } from './records/records.ts'
import { finishReplacement } from './backup/atomic-replace.ts'
import { homeTables, sideTables } from './tables.ts'
import { RedoLog } from './redo/redo-log.ts'
import { lacksSteps, takeSqliteSteps } from '../../connections/sqlite/migration-steps.ts'

/** Less than this, in bytes, and the index of a log may not fit. */
const roomBytesMin = 256 * 1024
/** A start raises the epoch by this at least, and by less than twice as much. */
const epochStep = 2 ** 16

export interface SqliteHomeOptions extends Pick<HomeOptions, 'outcomeRetentionMs' | 'queue' | 'stopping'> {
  /** Neither is given for a copy. */
  readonly app?: string
  readonly dataDir?: string
  readonly home: FileOptions
  /** The other SQLite files of the app. */
  readonly others: readonly FileOptions[]
  /**
   * The app's databases on servers. Null for a copy that is only brought to its
   * end (backup/backup.ts): it keeps what home says of the databases, begins a history of its
   * own, and looks no id up. It keeps the version of its tables, so that it is a way back.
   */
  readonly servers: readonly string[] | null
}

const isCopy = ({ servers }: SqliteHomeOptions): boolean => servers === null

/** Throws 'data-unreadable', 'data-in-use', 'data-corrupt', 'data-diverged', 'data-version', 'queue-differs', 'table-without-key', 'database-unfit', 'schema-differs', 'disk-full', 'sql-failed'. */
export async function openSqliteHome(options: SqliteHomeOptions): Promise<SqliteHome> {
  for (const { path } of [options.home, ...options.others]) prepareFolder(dirname(path))
  const release = await lockHomeSoon(options.home.path, options.stopping).catch((error: unknown) => {
    throw withoutRoom(options.home.path, error)
  })
  const opened: AppFile[] = []
  const open = (file: FileOptions): AppFile => {
    const appFile = new AppFile(file, examine(file, file === options.home))
    opened.push(appFile)
    return appFile
  }
  try {
    finishReplacement(options.home.path)
    const home = open(options.home)
    const others = options.others.map((file) => ({ file: open(file), schema: file.schema }))
    return new SqliteHome({ ...(await start(options, home, others)), release }, options.outcomeRetentionMs, freeName(options.servers ?? []))
  } catch (error) {
    for (const file of opened) file.close()
    release()
    throw withoutRoom(options.home.path, error)
  }
}

/** SQLite says many things when there is no room for the files that it makes at the start. */
function withoutRoom(path: string, error: unknown): unknown {
  if (!HeadraceError.is(error) || !['storage-failed', 'data-unreadable'].includes(error.code)) return error
  const { bavail, bsize } = statfsSync(dirname(path))
  if (bavail * bsize >= roomBytesMin) return error
  return new HeadraceError(
    'disk-full',
    `There is no space left on the disk of ${path}: ${error.message} Free some space and start again.`,
    {
      details: { path },
      cause: error,
    },
  )
}

interface Other extends Pick<FileOptions, 'schema'> {
  readonly file: AppFile
}

async function start(options: SqliteHomeOptions, home: AppFile, others: readonly Other[]): Promise<Omit<Found, 'release'>> {
  const before = home.mark
  refuseOtherQueue(options.home.path, before?.queue ?? null, options.queue)
  const { kept, redo } = before === null ? { kept: null, redo: null } : keptIn(home, before, options)
  for (const { file } of others) refuseStranger(file, before, redo)
  if (before === null) for (const file of [home, ...others.map((other) => other.file)]) refuseWithoutJournal(file, options.dataDir)

  const records = await take(home, options, kept)
  await home.define(options.home.schema)
  const sides = new Map<string, SideFile>()
  let redone = 0
  for (const { file, schema } of others) {
    if (sides.size > 0) crashPoint('redo.between-files')
    const side = new SideFile(file)
    await file.open()
    // Redo moves the mark, so the mark gets its steps first.
    if (file.mark !== null && lacksSteps(file.database, sideTables, file.path))
      await file.write(() => takeSqliteSteps(file.database, sideTables, file.path))
    // What it lacks was written to the tables as they were, before this version of the app changes them.
    redone += await bringUp(side, records)
    await file.define(schema)
    // A copy runs no batch, and no schema that could repair its tables.
    if (!isCopy(options)) side.checkTables()
    await claim(file, home.mark as Mark)
    file.relyOnHome()
    sides.set(file.name, side)
  }
  await forgetRedo(home, sides, records)
  const tried = before?.tried == null ? null : records.commands.at(before.tried)
  return { file: home, sides, records, redone, interrupted: before?.open === 1, tried }
}

/** The records of older tables are read after their steps. */
function keptIn(home: AppFile, mark: Mark, options: SqliteHomeOptions): { readonly kept: Records | null; readonly redo: RedoLog } {
  try {
    const takesSteps = !isCopy(options) && lacksSteps(home.database, homeTables, home.path)
    const kept = takesSteps ? null : new Records(home, mark, !isCopy(options))
    return { kept, redo: kept?.redo ?? new RedoLog(home) }
  } catch (error) {
    throw ownError(home.name, error)
  }
}

/** Raises the epoch, so that an older owner is refused from now on; home gets the steps that it lacks. */
async function take(home: AppFile, options: SqliteHomeOptions, kept: Records | null): Promise<Records> {
  const { app, queue, others, servers } = options
  await home.open()
  await home.write(() => {
    if (!isCopy(options) || home.mark === null) takeSqliteSteps(home.database, homeTables, home.path)
    if (home.mark === null) {
      const mark = { home: randomUUID(), name: home.name, epoch: 1, batch: 1, moved: 0 }
      insertMark(home, { ...mark, position: 0, openMs: 0, open: 1, tried: null, queue: queue?.name ?? null })
    } else {
      const { epoch, batch } = home.mark
      const next = isCopy(options) ? firstOfHistory(batch) : batch + 1
      moveMark(home, { epoch: nextEpoch(epoch), batch: next, open: 1, ...(queue === null ? {} : { queue: queue.name }) })
    }
    if (servers !== null) writePlaces(home, others, servers)
    if (app !== undefined) writeClaim(home, app)
  })
  return kept ?? new Records(home, home.mark as Mark, !isCopy(options))
}

/**
 * A copy of home and its original begin with the same epoch, and must not write to
 * a server under the same one. Two starts raise it further than one: a copy that
 * has missed more than the last start is refused for sure.
 */
function nextEpoch(epoch: number): number {
  return epoch + epochStep + randomInt(epochStep)
}

/**
 * The number with which a copy goes on. The original goes on too, and both would
 * give the same numbers to other batches: then a file of the one would pass for a
 * file of the other. No app commits as fast as this number grows with the time.
 */
function firstOfHistory(batch: number): number {
  return Math.max(batch + 1, Math.min(Date.now(), 2 ** 42) * 2 ** 10)
}

/** Gives a file the redo that it lacks. Returns how many batches that were. */
async function bringUp(side: SideFile, { redo }: Records): Promise<number> {
  const { name, mark } = side.file
  const missing = mark === null ? [] : redo.after(name, mark.batch)
  crashPoint('redo.before-apply')
  await side.redo(missing)
  crashPoint('redo.after-apply')
  return missing.length
}

/** Takes a file that has all that home has for this epoch. */
async function claim(file: AppFile, { home, epoch, batch }: Mark): Promise<void> {
  await file.write(() => {
    if (file.mark !== null) moveMark(file, { epoch, batch })
    else {
      takeSqliteSteps(file.database, sideTables, file.path)
      const none = { position: null, openMs: null, open: null, tried: null, queue: null }
      insertMark(file, { home, name: file.name, epoch, batch, moved: 0, ...none })
    }
  })
}

/** Brings every file to disk. Then home relies on them, and its redo is not needed any more. */
async function forgetRedo(home: AppFile, sides: ReadonlyMap<string, SideFile>, { redo }: Records): Promise<void> {
  const has = new Map<string, number>()
  for (const { file } of sides.values()) if (file.checkpoint()) has.set(file.name, (file.mark as Mark).batch)
  if (has.size < sides.size || sides.size === 0) return
  await home.write(() => {
    redo.drop(has)
    moveMark(home, { batch: (home.mark as Mark).batch + 1 })
  })
}

function refuseStranger({ name, path, mark }: AppFile, home: Mark | null, redo: RedoLog | null): void {
  const refuse = (why: string): never => {
    throw new HeadraceError('data-diverged', `SQLite '${name}' (${path}) ${why} Nothing was changed.`, {
      details: { database: name, path },
    })
  }
  const has = redo?.has(name) ?? null
  if (mark === null) {
    if (has !== null)
      refuse(
        'has never been written under this home, although home lists it: the file was replaced or deleted. Restore it from the same backup as home.',
      )
    return
  }
  if (home === null || mark.home !== home.home)
    refuse(
      `belongs to another home (${mark.home}): home's file was deleted or replaced, or this file comes from elsewhere. Restore all files of the app from one backup. To start over with this file, drop its table headrace_home.`,
    )
  else if (mark.name !== name) refuse(`is registered in home as '${mark.name}'. Give the database that name again.`)
  else if (mark.batch > home.batch)
    refuse(
      `has batch ${mark.batch}, but home ends at batch ${home.batch}: home has lost commits. Restore all files of the app from one backup.`,
    )
  else if (has !== null && mark.batch < has)
    refuse(`is older than home: it has batch ${mark.batch}, and home relies on batch ${has}. Restore all files of the app from one backup.`)
}

/** A file of the first release needs the journal that lay beside it: a new home would know none of its ids. */
function refuseWithoutJournal(file: AppFile, dataDir: string | undefined): void {
  const { name, path } = file
  if (dataDir === undefined || dirname(path) !== resolve(dataDir) || !file.exists || journalMarks(file.database).size === 0) return
  throw new HeadraceError(
    'data-diverged',
    `SQLite '${name}' (${path}) was written under a journal.sqlite that is missing, or that another home has taken over. Restore the whole data directory from one backup; nothing was changed. To start over with this file, drop its table ${journalTable}.`,
    { details: { database: name, path } },
  )
}

function prepareFolder(folder: string): void {
  try {
    makeFolder(folder)
  } catch (error) {
    const why = errorMessage(error)
    throw new HeadraceError(
      'data-unreadable',
      `The folder ${folder} cannot be used: ${why}. Correct its owner and mode, or specify another folder.`,
      {
        cause: error,
      },
    )
  }
}
