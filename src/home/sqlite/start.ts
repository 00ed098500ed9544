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
import { defaultHomeName, type HomeOptions } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { refuseOtherQueue } from '../queue-binding.ts'
import { checkIntegrity, type FileOptions } from './integrity-check.ts'
import { AppFile, internalSqlError } from './file.ts'
import { type StartState, SqliteHome } from './home.ts'
import { lockHomeAfterReaders } from './lock.ts'
import { insertMarker, journalMarkers, journalTable, type FileMarker, updateMarker } from './file-marker.ts'
import { SecondaryFile } from './redo/secondary-file.ts'
import { writeClaim, writeLocations } from './database-locations.ts'
import { Records } from './records/records.ts'
import { finishReplacement } from './backup/atomic-replace.ts'
import { homeTables, secondaryTables } from './tables.ts'
import { RedoLog } from './redo/redo-log.ts'
import { lacksSteps, runSqliteSteps } from '../../connections/sqlite/migration-steps.ts'

/** Less than this, in bytes, and the index of a log may not fit. */
const freeBytesMin = 256 * 1024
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
  const release = await lockHomeAfterReaders(options.home.path, options.stopping).catch((error: unknown) => {
    throw asDiskFull(options.home.path, error)
  })
  const opened: AppFile[] = []
  const open = (file: FileOptions): AppFile => {
    const appFile = new AppFile(file, checkIntegrity(file, file === options.home))
    opened.push(appFile)
    return appFile
  }
  try {
    finishReplacement(options.home.path)
    const home = open(options.home)
    const others = options.others.map((file) => ({ file: open(file), schema: file.schema }))
    return new SqliteHome(
      { ...(await start(options, home, others)), release },
      options.outcomeRetentionMs,
      defaultHomeName(options.servers ?? []),
    )
  } catch (error) {
    for (const file of opened) file.close()
    release()
    throw asDiskFull(options.home.path, error)
  }
}

/** SQLite says many things when there is no room for the files that it makes at the start. */
function asDiskFull(path: string, error: unknown): unknown {
  if (!HeadraceError.is(error) || !['storage-failed', 'data-unreadable'].includes(error.code)) return error
  const { bavail, bsize } = statfsSync(dirname(path))
  if (bavail * bsize >= freeBytesMin) return error
  return new HeadraceError(
    'disk-full',
    `There is no space left on the disk of ${path}: ${error.message} Free some space and start again.`,
    {
      details: { path },
      cause: error,
    },
  )
}

interface OtherFile extends Pick<FileOptions, 'schema'> {
  readonly file: AppFile
}

async function start(options: SqliteHomeOptions, home: AppFile, others: readonly OtherFile[]): Promise<Omit<StartState, 'release'>> {
  const before = home.marker
  refuseOtherQueue(options.home.path, before?.queue ?? null, options.queue)
  const { loaded, redo } = before === null ? { loaded: null, redo: null } : loadRecords(home, before, options)
  for (const { file } of others) refuseMismatchedFile(file, before, redo)
  if (before === null) for (const file of [home, ...others.map((other) => other.file)]) refuseWithoutJournal(file, options.dataDir)

  const records = await takeOver(home, options, loaded)
  await home.applySchema(options.home.schema)
  const secondaries = new Map<string, SecondaryFile>()
  let redone = 0
  for (const { file, schema } of others) {
    if (secondaries.size > 0) crashPoint('redo.between-files')
    const secondary = new SecondaryFile(file)
    await file.open()
    // Redo moves the mark, so the mark gets its steps first.
    if (file.marker !== null && lacksSteps(file.database, secondaryTables, file.path))
      await file.write(() => runSqliteSteps(file.database, secondaryTables, file.path))
    // What it lacks was written to the tables as they were, before this version of the app changes them.
    redone += await applyMissingRedo(secondary, records)
    await file.applySchema(schema)
    // A copy runs no batch, and no schema that could repair its tables.
    if (!isCopy(options)) secondary.checkTables()
    await claim(file, home.marker as FileMarker)
    file.relaxSync()
    secondaries.set(file.name, secondary)
  }
  await dropRedo(home, secondaries, records)
  const lastAttempted = before?.tried == null ? null : records.commands.at(before.tried)
  return { file: home, secondaries, records, redone, interrupted: before?.open === 1, lastAttempted }
}

/** The records of older tables are read after their steps. */
function loadRecords(
  home: AppFile,
  marker: FileMarker,
  options: SqliteHomeOptions,
): { readonly loaded: Records | null; readonly redo: RedoLog } {
  try {
    const takesSteps = !isCopy(options) && lacksSteps(home.database, homeTables, home.path)
    const loaded = takesSteps ? null : new Records(home, marker, !isCopy(options))
    return { loaded, redo: loaded?.redo ?? new RedoLog(home) }
  } catch (error) {
    throw internalSqlError(home.name, error)
  }
}

/** Raises the epoch, so that an older owner is refused from now on; home gets the steps that it lacks. */
async function takeOver(home: AppFile, options: SqliteHomeOptions, loaded: Records | null): Promise<Records> {
  const { app, queue, others, servers } = options
  await home.open()
  await home.write(() => {
    if (!isCopy(options) || home.marker === null) runSqliteSteps(home.database, homeTables, home.path)
    if (home.marker === null) {
      const marker = { home: randomUUID(), name: home.name, epoch: 1, batch: 1, moved: 0 }
      insertMarker(home, { ...marker, position: 0, openMs: 0, open: 1, tried: null, queue: queue?.name ?? null })
    } else {
      const { epoch, batch } = home.marker
      const next = isCopy(options) ? firstBatchOfCopy(batch) : batch + 1
      updateMarker(home, { epoch: nextEpoch(epoch), batch: next, open: 1, ...(queue === null ? {} : { queue: queue.name }) })
    }
    if (servers !== null) writeLocations(home, others, servers)
    if (app !== undefined) writeClaim(home, app)
  })
  return loaded ?? new Records(home, home.marker as FileMarker, !isCopy(options))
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
function firstBatchOfCopy(batch: number): number {
  return Math.max(batch + 1, Math.min(Date.now(), 2 ** 42) * 2 ** 10)
}

/** Gives a file the redo that it lacks. Returns how many batches that were. */
async function applyMissingRedo(secondary: SecondaryFile, { redo }: Records): Promise<number> {
  const { name, marker } = secondary.file
  const missing = marker === null ? [] : redo.after(name, marker.batch)
  crashPoint('redo.before-apply')
  await secondary.redo(missing)
  crashPoint('redo.after-apply')
  return missing.length
}

/** Takes a file that has all that home has for this epoch. */
async function claim(file: AppFile, { home, epoch, batch }: FileMarker): Promise<void> {
  await file.write(() => {
    if (file.marker !== null) updateMarker(file, { epoch, batch })
    else {
      runSqliteSteps(file.database, secondaryTables, file.path)
      const none = { position: null, openMs: null, open: null, tried: null, queue: null }
      insertMarker(file, { home, name: file.name, epoch, batch, moved: 0, ...none })
    }
  })
}

/** Brings every file to disk. Then home relies on them, and its redo is not needed any more. */
async function dropRedo(home: AppFile, secondaries: ReadonlyMap<string, SecondaryFile>, { redo }: Records): Promise<void> {
  const batches = new Map<string, number>()
  for (const { file } of secondaries.values()) if (file.checkpoint()) batches.set(file.name, (file.marker as FileMarker).batch)
  if (batches.size < secondaries.size || secondaries.size === 0) return
  await home.write(() => {
    redo.drop(batches)
    updateMarker(home, { batch: (home.marker as FileMarker).batch + 1 })
  })
}

function refuseMismatchedFile({ name, path, marker }: AppFile, home: FileMarker | null, redo: RedoLog | null): void {
  const refuse = (why: string): never => {
    throw new HeadraceError('data-diverged', `SQLite '${name}' (${path}) ${why} Nothing was changed.`, {
      details: { database: name, path },
    })
  }
  const requiredBatch = redo?.requiredBatch(name) ?? null
  if (marker === null) {
    if (requiredBatch !== null)
      refuse(
        'has never been written under this home, although home lists it: the file was replaced or deleted. Restore it from the same backup as home.',
      )
    return
  }
  if (home === null || marker.home !== home.home)
    refuse(
      `belongs to another home (${marker.home}): home's file was deleted or replaced, or this file comes from elsewhere. Restore all files of the app from one backup. To start over with this file, drop its table headrace_home.`,
    )
  else if (marker.name !== name) refuse(`is registered in home as '${marker.name}'. Give the database that name again.`)
  else if (marker.batch > home.batch)
    refuse(
      `has batch ${marker.batch}, but home ends at batch ${home.batch}: home has lost commits. Restore all files of the app from one backup.`,
    )
  else if (requiredBatch !== null && marker.batch < requiredBatch)
    refuse(
      `is older than home: it has batch ${marker.batch}, and home relies on batch ${requiredBatch}. Restore all files of the app from one backup.`,
    )
}

/** A file of the first release needs the journal that lay beside it: a new home would know none of its ids. */
function refuseWithoutJournal(file: AppFile, dataDir: string | undefined): void {
  const { name, path } = file
  if (dataDir === undefined || dirname(path) !== resolve(dataDir) || !file.exists || journalMarkers(file.database).size === 0) return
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
