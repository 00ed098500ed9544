/**
 * Opens a SQLite file with the settings that the commit protocol depends on.
 *
 * Home commits with synchronous=FULL, because its commit decides whether a batch takes effect. The app's other files
 * commit with NORMAL, because the redo records in home restore any changes that they lose in a power failure. A file
 * that a transaction coordinator uses commits with FULL.
 *
 * Code that writes to a file must open it through writer.ts.
 */
import { accessSync, constants, existsSync } from 'node:fs'
import { hostname } from 'node:os'
import { resolve } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import { isSupportedNode, nodeVersionMin } from '../../std/os/node-version.ts'
import { warnOfExposedFiles } from '../../std/os/permission-warnings.ts'
import { makeDatabaseFile } from '../../std/os/private-files.ts'
import { sqliteError } from './errors.ts'

export type Synchronous = 'full' | 'normal'

/** Creates or upgrades the tables of a SQLite file. */
export interface SetUp {
  /**
   * Returns true if `run` has work to do. It must only read, and may throw to reject the file. It is first called
   * without the write lock, so that an up-to-date file never waits for that lock. It is called again once the lock is
   * held.
   */
  isDue(database: DatabaseSync): boolean
  /** Runs in one transaction that holds the write lock. */
  run(database: DatabaseSync): void
}

export interface OpenOptions {
  readonly synchronous: Synchronous
  readonly readOnly?: boolean
  /** The size of the page cache, in KiB. Default: 2000. */
  readonly cacheKiB?: number
  /** How long a statement blocks the thread while another process holds a lock. Default: 250. */
  readonly busyTimeoutMs?: number
  /** Runs while the file is being opened. If it rejects the file, the journal mode is left unchanged. */
  readonly setUp?: SetUp
  /** Creates the user's tables. It runs outside any transaction, because the user's SQL may contain pragmas and transactions. */
  readonly define?: (database: DatabaseSync) => void
}

/** How long `setUp` and `define` block the thread while they wait for other processes, which may start at the same time. */
const setUpBusyMs = 5_000
const walRetryMs = 5
/** The extended result code SQLITE_READONLY_ROLLBACK. */
const readOnlyRollback = 776

/** Opens a writable connection without applying any settings. A missing file is created with private permissions. */
export function openToWrite(path: string): DatabaseSync {
  if (!isSupportedNode(process.versions.node))
    throw new HeadraceError('engine-refused', `SQLite needs Node.js ${nodeVersionMin} or newer, and this is ${process.versions.node}.`)
  makeDatabaseFile(path)
  return allowLargeRowids(new DatabaseSync(path))
}

/** Opens a read-only connection without applying any settings. Closing this connection does not modify the file. */
export function openToRead(path: string): DatabaseSync {
  rollBackJournal(path)
  return new DatabaseSync(path, { readOnly: true })
}

/**
 * Rolls back a transaction that a killed process left in a file that is not in WAL mode. No file is in WAL mode when it
 * is first created. SQLite normally does this rollback on the first read, but not on a read-only connection.
 */
export function rollBackJournal(path: string): void {
  if (existsSync(`${path}-journal`) && readErrorCode(path, true) === readOnlyRollback) readErrorCode(path, false)
}

function readErrorCode(path: string, readOnly: boolean): unknown {
  let database: DatabaseSync | null = null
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

/** SQLite opens a file that it may not write as read-only, and would fail only at the first write. */
function checkWritable(name: string, path: string): void {
  try {
    if (existsSync(path)) accessSync(path, constants.W_OK)
  } catch (cause) {
    throw new HeadraceError('data-unreadable', `SQLite '${name}': this user may not write to ${path}.`, { cause })
  }
}

export function openDatabase(name: string, path: string, options: OpenOptions): DatabaseSync {
  const { busyTimeoutMs = 250, cacheKiB = 2_000, setUp, define } = options
  let database: DatabaseSync | null = null
  try {
    database = options.readOnly === true ? openToRead(path) : openToWrite(path)
    const waitMs = (setUp ?? define) === undefined ? busyTimeoutMs : setUpBusyMs
    database.exec(`pragma busy_timeout = ${waitMs}`)
    if (options.readOnly !== true) {
      warnOfExposedFiles([path])
      checkWritable(name, path)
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

/** Retries while the file is busy, because SQLite ignores `busy_timeout` when it upgrades a read lock to a write lock. */
function enableWal(name: string, database: DatabaseSync, waitMs: number): void {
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

/** Never leaves a transaction open. SQLite's errors are thrown unchanged, including the busy error. */
export function setUpFile(database: DatabaseSync, setUp: SetUp): void {
  if (!setUp.isDue(database)) return
  database.exec('begin immediate')
  try {
    // Check again under the write lock, because another process may have done the setup in the meantime.
    if (setUp.isDue(database)) setUp.run(database)
    database.exec('commit')
  } finally {
    if (database.isTransaction) database.exec('rollback')
  }
}

/** Throws 'option-invalid' unless the option `file` is the path of a file. */
export function checkFile(file: unknown): void {
  if (typeof file !== 'string' || file === '' || file === ':memory:' || file.includes('\0'))
    throw new HeadraceError('option-invalid', 'file must be the path of a SQLite file.')
}

/** Identifies a file among the files of all nodes. The same path on two machines names two files. */
export const fileLocation = (file: string): string => `${hostname()}:${resolve(file)}`

/**
 * Makes `run` of the connection's statements return a rowid beyond 2^53, such as a snowflake id, as a bigint. The driver
 * reports the last rowid as a number, and otherwise throws after the statement has taken effect. So does every later
 * `run`, even that of a commit.
 */
function allowLargeRowids(database: DatabaseSync): DatabaseSync {
  const prepare = database.prepare.bind(database)
  let resultQuery: ReturnType<typeof prepare> | undefined
  const safePrepare: typeof prepare = (...args) => {
    const statement = prepare(...args)
    const run = statement.run.bind(statement)
    const safeRun = (...parameters: Parameters<typeof run>): ReturnType<typeof run> => {
      try {
        return run(...parameters)
      } catch (error) {
        if (fieldOf(error, 'code') !== 'ERR_OUT_OF_RANGE') throw error
        resultQuery ??= prepare('select changes() as changes, cast(last_insert_rowid() as text) as rowid')
        const { changes, rowid } = resultQuery.get() as { changes: number; rowid: string }
        return { changes, lastInsertRowid: BigInt(rowid) }
      }
    }
    return Object.defineProperty(statement, 'run', { value: safeRun, configurable: true, writable: true })
  }
  return Object.defineProperty(database, 'prepare', { value: safePrepare, configurable: true, writable: true })
}
