/**
 * Opens home and the app's other SQLite files. All files are checked before anything is written, so a start that fails
 * these checks changes nothing. Then the node takes over home, and brings each other file up to date with home.
 *
 * Each other file has a *marker*, which records its home and its last batch (last-batch-marker.ts). The marker
 * determines what happens:
 * - If the file belongs to this home and is not ahead of it, any missing redo is applied.
 * - If the file is older than the remaining redo, or lacks the marker although home lists the file, the start is
 *   refused. The file is an old copy or a different file.
 * - If the file belongs to another home, the start is refused.
 * - If the file is ahead of home, the start is refused, because home has lost commits.
 */
import { randomInt, randomUUID } from 'node:crypto'
import { statfsSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { defaultHomeName, type HomeOptions } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { notify } from '../../std/diagnostics.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { makeFolder } from '../../std/os/private-files.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { refuseOtherQueue } from '../command-queue-check.ts'
import { createIdMarksSql } from './id-marks.ts'
import { checkIntegrity, type FileOptions } from './integrity-check.ts'
import { AppFile, internalSqlError } from './app-file.ts'
import { type StartState, SqliteHome } from './home.ts'
import { lockHomeAfterReaders } from './lock.ts'
import { insertMarker, journalMarkers, journalTable, type FileMarker, updateMarker } from './last-batch-marker.ts'
import { SecondaryFile } from './redo/secondary-file.ts'
import { writeClaim, writeLocations } from './database-locations.ts'
import { Records } from './records/records.ts'
import { finishReplacement } from './backup/atomic-replace.ts'
import { homeTables, secondaryTables } from './tables.ts'
import { hasAppRows, hasStamp, writeStamp, writeStampFile } from './vanished-tables.ts'
import { vanishedError, vanishedRemedy } from '../vanished-tables.ts'
import { RedoLog } from './redo/redo-log.ts'
import { lacksSteps, runSqliteSteps } from '../../connections/sqlite/migration-steps.ts'

/** With fewer free bytes than this on the disk, SQLite may be unable to create the index of a WAL. */
const freeBytesMin = 256 * 1024
/** Each start of the node raises home's epoch by at least this amount, and by less than twice this amount. */
const epochStep = 2 ** 16

export interface SqliteHomeOptions extends Pick<HomeOptions, 'outcomeRetentionMs' | 'queue' | 'stopping'> {
  /** `app` and `dataDir` are both omitted when a backup copy is opened. */
  readonly app?: string
  readonly dataDir?: string
  readonly home: FileOptions
  readonly others: readonly FileOptions[]
  /**
   * The names of the app's databases on servers, or null if the SQLite files are a backup copy that is opened only to
   * apply its redo (backup/backup.ts).
   *
   * Opening a copy does not change the database locations that home has stored. The copy continues with batch numbers
   * that differ from the original's, and no command ids are looked up in it. Its tables are not migrated, so that the
   * copy has the format of the original.
   */
  readonly servers: readonly string[] | null
}

const isCopy = ({ servers }: SqliteHomeOptions): boolean => servers === null

/**
 * Opens home and the app's other SQLite files. Throws 'data-unreadable', 'data-in-use', 'data-corrupt',
 * 'data-diverged', 'data-version', 'queue-differs', 'table-without-key', 'database-unfit', 'schema-differs',
 * 'tables-vanished', 'disk-full' or 'sql-failed'.
 */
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

/** SQLite reports various other errors when it has no space for the files that it creates at startup. */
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
  if (before === null && home.exists && hasStamp(home.database, home.path)) acceptReset(home, others, options.app)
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
    // Applying redo updates the marker, so migrate its table first.
    if (file.marker !== null && lacksSteps(file.database, secondaryTables, file.path))
      await file.write(() => runSqliteSteps(file.database, secondaryTables, file.path))
    // Apply the redo before this version of the app changes the schema, because the redo was recorded against the old tables.
    redone += await applyMissingRedo(secondary, records)
    await file.applySchema(schema)
    // Do not validate the tables of a backup copy. A copy runs no batches, and has no schema SQL that could repair its tables.
    if (!isCopy(options)) secondary.checkTables()
    await claim(file, home.marker as FileMarker)
    file.relaxSync()
    secondaries.set(file.name, secondary)
  }
  await dropRedo(home, secondaries, records)
  const lastAttempted = before?.tried == null ? null : records.commands.at(before.tried)
  return { file: home, secondaries, records, redone, interrupted: before?.open === 1, lastAttempted }
}

/** Warns that a former home is empty. Throws 'tables-vanished' unless the app's other files are empty too. */
function acceptReset({ name, path }: AppFile, others: readonly OtherFile[], app = ''): void {
  if (others.some(({ file }) => file.exists && hasAppRows(file.database)))
    throw vanishedError(`SQLite '${name}' (${path}) has lost Headrace's tables`, { database: name, path })
  const message = `${path} has neither Headrace's tables nor any rows, so it counts as reset. Earlier ids and timers are gone.`
  notify(app, 'warn', message)
}

/** Loads home's records. If the tables still need migration steps, `loaded` is null, and the records are loaded after the migration. */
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

/** Raises home's epoch, so that older owners can no longer commit, and runs home's missing migration steps. */
async function takeOver(home: AppFile, options: SqliteHomeOptions, loaded: Records | null): Promise<Records> {
  const { app, queue, others, servers } = options
  await home.open()
  await home.write(() => {
    if (!isCopy(options) || home.marker === null) runSqliteSteps(home.database, homeTables, home.path)
    home.database.exec(createIdMarksSql)
    writeStamp(home.database)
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
    if (isCopy(options)) loaded?.followUps.markAsBackup()
  })
  if (!isCopy(options)) writeStampFile(home.path)
  return loaded ?? new Records(home, home.marker as FileMarker, !isCopy(options))
}

/**
 * Raises the epoch by a random amount. A copy of home starts from the same epoch as the original, and the two must not
 * write to a database server under the same new epoch. The smallest possible sum of two increases exceeds the largest
 * single increase. So if the original has started at least twice since the copy was made, the copy gets an older epoch
 * and is refused.
 */
function nextEpoch(epoch: number): number {
  return epoch + epochStep + randomInt(epochStep)
}

/**
 * Returns the batch number from which a backup copy of home numbers its new batches. The original home also keeps
 * committing, and if both used the same numbers for different batches, a file of the copy could be mistaken for a file
 * of the original. So the number is derived from the clock, and grows faster than any app commits.
 */
function firstBatchOfCopy(batch: number): number {
  return Math.max(batch + 1, Math.min(Date.now(), 2 ** 42) * 2 ** 10)
}

/** Returns the number of batches applied. */
async function applyMissingRedo(secondary: SecondaryFile, { redo }: Records): Promise<number> {
  const { name, marker } = secondary.file
  const missing = marker === null ? [] : redo.after(name, marker.batch)
  crashPoint('redo.before-apply')
  await secondary.redo(missing)
  crashPoint('redo.after-apply')
  return missing.length
}

/** Writes home's epoch and batch into the file's marker, which is created if necessary. All redo must have been applied. */
async function claim(file: AppFile, { home, epoch, batch }: FileMarker): Promise<void> {
  await file.write(() => {
    file.database.exec(createIdMarksSql)
    if (file.marker !== null) updateMarker(file, { epoch, batch })
    else {
      runSqliteSteps(file.database, secondaryTables, file.path)
      const none = { position: null, openMs: null, open: null, tried: null, queue: null }
      insertMarker(file, { home, name: file.name, epoch, batch, moved: 0, ...none })
    }
  })
}

/** Syncs every SQLite file other than home to disk. Home then no longer needs their redo, and deletes it. */
async function dropRedo(home: AppFile, secondaries: ReadonlyMap<string, SecondaryFile>, { redo }: Records): Promise<void> {
  const batches = new Map<string, number>()
  for (const { file } of secondaries.values()) if (file.checkpoint()) batches.set(file.name, (file.marker as FileMarker).batch)
  if (batches.size < secondaries.size || secondaries.size === 0) return
  await home.write(() => {
    redo.drop(batches)
    updateMarker(home, { batch: (home.marker as FileMarker).batch + 1 })
  })
}

function refuseMismatchedFile({ name, path, marker, exists }: AppFile, home: FileMarker | null, redo: RedoLog | null): void {
  const refuse = (why: string): never => {
    throw new HeadraceError('data-diverged', `SQLite '${name}' (${path}) ${why} Nothing was changed.`, {
      details: { database: name, path },
    })
  }
  const requiredBatch = redo?.requiredBatch(name) ?? null
  if (marker === null) {
    if (requiredBatch !== null)
      refuse(
        exists
          ? `lacks Headrace's table headrace_home, although home lists the file: the file was replaced, or the table was dropped. ${vanishedRemedy}`
          : 'has never been written under this home, although home lists it: the file was replaced or deleted. Restore it from the same backup as home.',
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

/**
 * Refuses a SQLite file that version 0.1.0 wrote, if its journal is missing from the same folder. A new home would not
 * know the ids of the commands that were already applied to the file.
 */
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
