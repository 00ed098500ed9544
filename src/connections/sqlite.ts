/**
 * Opens a SQLite file with the settings that the protocol rests on.
 *
 * Home commits with synchronous=FULL: its commit is the decision. The other files
 * of the app commit with NORMAL: the redo in home makes good what a power cut
 * takes from them. A file that a coordinator uses commits with FULL.
 */
import { existsSync } from 'node:fs'
import { DatabaseSync, type DatabaseSyncInstance } from '@photostructure/sqlite'
import { warnOfOpenFiles } from '../std/open-files.ts'
import { makeDatabaseFile } from '../std/private-files.ts'
import { sqliteError } from './sqlite-errors.ts'

export interface OpenOptions {
  readonly synchronous: 'full' | 'normal'
  readonly readOnly?: boolean
  /** Pages kept in memory. Default: 2000. */
  readonly cacheKiB?: number
  /** How long a statement waits for a lock that another process holds, in milliseconds. The thread waits with it. Default: 250. */
  readonly busyTimeoutMs?: number
  /** SQL that makes tables, run at once. It waits longer for others: several processes may begin together. */
  readonly schema?: string
}

const schemaBusyMs = 5_000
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
  if (existsSync(`${path}-journal`) && failureOfRead(path, true) === readOnlyRollback) failureOfRead(path, false)
}

function failureOfRead(path: string, readOnly: boolean): unknown {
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
  const { busyTimeoutMs = 250, cacheKiB = 2_000, schema } = options
  let database: DatabaseSyncInstance | null = null
  try {
    database = options.readOnly === true ? openToRead(path) : openToWrite(path)
    database.exec(`pragma busy_timeout = ${schema === undefined ? busyTimeoutMs : schemaBusyMs}`)
    if (options.readOnly !== true) {
      warnOfOpenFiles([path])
      database.exec('pragma journal_mode = wal')
      database.exec(`pragma synchronous = ${options.synchronous}`)
      database.exec('pragma foreign_keys = on')
    }
    if (schema !== undefined) database.exec(`${schema}; pragma busy_timeout = ${busyTimeoutMs}`)
    database.exec(`pragma cache_size = -${cacheKiB}`)
    return database
  } catch (error) {
    database?.close()
    throw sqliteError(name, error)
  }
}
