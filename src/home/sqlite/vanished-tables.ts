/**
 * Detects that the tables of a home in a SQLite file have vanished (see `../vanished-tables.ts`).
 *
 * The evidence is the *stamp*, a value of `application_id` in the file's header. The stamp commits together with home's
 * tables, is part of every copy, and ends with the file. A file that has an `application_id` of its own keeps that value.
 * For such a file, the *stamp file* next to it counts instead. That file is empty until home's tables have committed.
 *
 * Version 0.4.0 and older wrote no stamp, but left a lock file. Later versions create the stamp file before the lock file, so
 * a lock file without a stamp file counts as a stamp too.
 */
import { closeSync, existsSync, statSync } from 'node:fs'
import type { DatabaseSync } from 'node:sqlite'
import { sqliteVersion } from '../../connections/sqlite/migration-steps.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { createFile, inheritPermissions, writeFile } from '../../std/os/private-files.ts'
import { quoteIdentifier } from '../../std/text/sql-names.ts'
import { bookkeepingTables } from '../vanished-tables.ts'
import { type FileMarker, moveStateOf } from './last-batch-marker.ts'
import { homeTableNames, homeTables } from './tables.ts'

/** The ASCII letters "Hdrc". */
const stamp = 0x48647263

const applicationIdOf = (database: DatabaseSync): unknown => database.prepare('pragma application_id').get()?.['application_id']

/** Like the lock file, it lies beside the configured path, which may be a symbolic link. */
const stampFileOf = (path: string): string => `${path}.stamp`

const sizeOfStampFile = (path: string): number | undefined => statSync(stampFileOf(path), { throwIfNoEntry: false })?.size

export function hasStamp(database: DatabaseSync, path: string): boolean {
  const id = applicationIdOf(database)
  if (id === stamp) return true
  // The lock file is looked for first, because a concurrent first start creates it last.
  const hasLockFile = existsSync(`${path}.lock`)
  const size = sizeOfStampFile(path)
  return size === undefined ? hasLockFile : id !== 0 && size > 0
}

/** Call this before the lock file of the home at `path` may be created. Never throws, because the lock then fails for the same cause. */
export function precedeLockFile(path: string): void {
  try {
    if (!existsSync(`${path}.lock`)) closeSync(createFile(stampFileOf(path), path))
  } catch {
    // Usually the stamp file exists already.
  }
}

export function writeStamp(database: DatabaseSync): void {
  if (applicationIdOf(database) === 0) database.exec(`pragma application_id = ${stamp}`)
}

/** Every home gets a stamp file, because the user may set an `application_id` at any time. */
export function writeStampFile(path: string): void {
  try {
    if (!sizeOfStampFile(path)) writeFile(stampFileOf(path), 'This database is a home of Headrace.\n')
  } catch (error) {
    throw new HeadraceError('storage-failed', `${stampFileOf(path)} cannot be written: ${errorMessage(error)}.`, { cause: error })
  }
  inheritPermissions(stampFileOf(path), path)
}

const tablesIn = (database: DatabaseSync): string[] =>
  database
    .prepare("select name from pragma_table_list where schema = 'main' and type = 'table'")
    .all()
    .map(({ name }) => String(name))

export const hasAppRows = (database: DatabaseSync): boolean =>
  tablesIn(database).some((name) => !bookkeepingTables.test(name) && database.prepare(`select 1 from ${quoteIdentifier(name)}`).get())

/** Returns a phrase for what a home has lost. Returns null if the file is an intact home, is no home, or has been reset. */
export function lossIn(database: DatabaseSync, path: string, marker: FileMarker | null): string | null {
  const tables = tablesIn(database)
  if (marker === null) {
    // The app's other files also have headrace_home, and a coordinator's file has headrace_decision.
    const hasRemains = homeTableNames().some((name) => !['headrace_home', 'headrace_decision'].includes(name) && tables.includes(name))
    if (!hasRemains && !(hasStamp(database, path) && hasAppRows(database))) return null
    if (hasRemains || applicationIdOf(database) === stamp) return "Headrace's tables"
    return `Headrace's tables (if the database is new, delete ${stampFileOf(path)} and ${path}.lock)`
  }
  if (marker.position === null || moveStateOf(database) !== null) return null
  const missing = homeTableNames(sqliteVersion(database, homeTables)).filter((name) => !tables.includes(name))
  return missing.length === 0 ? null : `Headrace's tables ${missing.join(', ')}`
}

/** Removes the remains of a home, so that the next start creates a new home. Must run in a transaction. */
export function eraseHome(database: DatabaseSync, path: string): void {
  for (const name of homeTableNames()) database.exec(`drop table if exists ${name}`)
  emptyStampFile(database, path)
  if (applicationIdOf(database) === stamp) database.exec('pragma application_id = 0')
}

export function emptyStampFile(database: DatabaseSync, path: string): void {
  if (hasStamp(database, path)) writeFile(stampFileOf(path), '', path)
}
