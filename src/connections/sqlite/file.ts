/**
 * Opens a SQLite file with the settings that the protocol rests on.
 *
 * Home commits with synchronous=FULL: its commit is the decision. The other files
 * of the app commit with NORMAL: the redo in home makes good what a power cut
 * takes from them. A file that a coordinator uses commits with FULL.
 * Whoever writes opens it through writer.ts.
 */
import { existsSync } from 'node:fs'
import { DatabaseSync, type DatabaseSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { warnOfExposedFiles } from '../../std/os/permission-warnings.ts'
import { makeDatabaseFile } from '../../std/os/private-files.ts'
import { sqliteError } from './errors.ts'

export type Synchronous = 'full' | 'normal'

/** Makes or changes the tables of a file. */
export interface SetUp {
  /** Only reads, and may throw to refuse the file. Asked without the write lock, which a file that is up to date never waits for, and again under it. */
  isDue(database: DatabaseSyncInstance): boolean
  /** Under the write lock, in one transaction. */
  run(database: DatabaseSyncInstance): void
}

export interface OpenOptions {
  readonly synchronous: Synchronous
  readonly readOnly?: boolean
  /** Pages kept in memory. Default: 2000. */
  readonly cacheKiB?: number
  /** How long a statement waits for a lock that another process holds, in milliseconds. The thread waits with it. Default: 250. */
  readonly busyTimeoutMs?: number
  /** Runs at once. A file that it refuses keeps its journal mode. */
  readonly setUp?: SetUp
  /** Makes the tables of the user, at once and in no transaction: their SQL may have pragmas, and transactions of its own. */
  readonly define?: (database: DatabaseSyncInstance) => void
}

/** How long `setUp` and `define` wait for others, with the thread, in milliseconds: several processes may begin together. */
const setUpBusyMs = 5_000
/** How long the thread sleeps between two tries of `enableWal`, in milliseconds. */
const walRetryMs = 5
/** SQLITE_READONLY_ROLLBACK. */
const readOnlyRollback = 776

/** A connection without settings. A file that is missing is made private. */
export function openToWrite(path: string): DatabaseSyncInstance {
  makeDatabaseFile(path)
  return new DatabaseSync(path)
}

/** A connection without settings that only reads. Closing it changes nothing. */
export function openToRead(path: string): DatabaseSyncInstance {
  rollBackJournal(path)
  return new DatabaseSync(path, { readOnly: true })
}

/**
 * Undoes the transaction that a killed program has left in a file without a log, as every file is
 * when it is made. SQLite does that at the first read, but not for a connection that only reads.
 */
export function rollBackJournal(path: string): void {
  if (existsSync(`${path}-journal`) && readErrorCode(path, true) === readOnlyRollback) readErrorCode(path, false)
}

function readErrorCode(path: string, readOnly: boolean): unknown {
  let database: DatabaseSyncInstance | null = null
  try {
    database = new DatabaseSync(path, { readOnly })
    database.exec('pragma schema_version')
    return null
  } catch (error) {
    return sqliteError(path, error).details?.['sqliteCode']
  } finally {
    database?.close()
  }
}

export function openDatabase(name: string, path: string, options: OpenOptions): DatabaseSyncInstance {
  const { busyTimeoutMs = 250, cacheKiB = 2_000, setUp, define } = options
  let database: DatabaseSyncInstance | null = null
  try {
    database = options.readOnly === true ? openToRead(path) : openToWrite(path)
    const waitMs = (setUp ?? define) === undefined ? busyTimeoutMs : setUpBusyMs
    database.exec(`pragma busy_timeout = ${waitMs}`)
    if (options.readOnly !== true) {
      warnOfExposedFiles([path])
      const isDue = setUp?.isDue(database) === true
      enableWal(name, database, waitMs)
      database.exec(`pragma synchronous = ${options.synchronous}`)
      database.exec('pragma foreign_keys = on')
      if (isDue) setUpFile(database, setUp)
      define?.(database)
    }
    database.exec(`pragma busy_timeout = ${busyTimeoutMs}; pragma cache_size = -${cacheKiB}`)
    return database
  } catch (error) {
    database?.close()
    throw sqliteError(name, error)
  }
}

/** For a file that has no log yet, this turns a read lock into a write lock, and there SQLite does not heed `busy_timeout`. */
function enableWal(name: string, database: DatabaseSyncInstance, waitMs: number): void {
  const deadline = performance.now() + waitMs
  for (;;) {
    try {
      database.exec('pragma journal_mode = wal')
      return
    } catch (error) {
      if (sqliteError(name, error).code !== 'sql-busy' || performance.now() >= deadline) throw error
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, walRetryMs)
    }
  }
}

/** Runs a set-up if it is due, and leaves no transaction open. Throws what SQLite throws, also while others write. */
export function setUpFile(database: DatabaseSyncInstance, setUp: SetUp): void {
  if (!setUp.isDue(database)) return
  database.exec('begin immediate')
  try {
    // Another process may have been faster.
    if (setUp.isDue(database)) setUp.run(database)
    database.exec('commit')
  } finally {
    if (database.isTransaction) database.exec('rollback')
  }
}

/** Throws 'option-invalid' unless the option `file` names a file. */
export function checkFile(file: unknown): void {
  if (typeof file !== 'string' || file === '' || file === ':memory:' || file.includes('\0'))
    throw new HeadraceError('option-invalid', 'file must be the path of a SQLite file.')
}
