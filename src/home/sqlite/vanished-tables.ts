/**
 * Detects that the tables of a home in a SQLite file have vanished (see `../vanished-tables.ts`).
 *
 * The evidence is the *stamp*, a value of `application_id` in the file's header. The stamp commits together with home's
 * tables, is part of every copy, and ends with the file. A file that has an `application_id` of its own keeps that value.
 * For such a file, the *stamp file* next to it counts instead. That file is written after home's tables have committed.
 *
 * Version 0.4.0 and older wrote no stamp, but left a lock file. Such a home gets a stamp file that counts for any
 * `application_id`, until its first start.
 */
import { existsSync, realpathSync, rmSync, statSync } from 'node:fs'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { sqliteVersion } from '../../connections/sqlite/migration-steps.ts'
import { inheritPermissions, writeFile } from '../../std/os/private-files.ts'
import { quoteIdentifier } from '../../std/text/sql-names.ts'
import { bookkeepingTables } from '../vanished-tables.ts'
import { type FileMarker, moveStateOf } from './last-batch-marker.ts'
import { homeTableNames, homeTables } from './tables.ts'

/** The ASCII letters "Hdrc". */
const stamp = 0x48647263

const applicationIdOf = (database: DatabaseSyncInstance): unknown => database.prepare('pragma application_id').get()?.['application_id']

const stampFileOf = (database: DatabaseSyncInstance): string => `${database.location()}.stamp`

const hasStampFile = (database: DatabaseSyncInstance): boolean => existsSync(stampFileOf(database))

/** Only the stamp file of an old home has content. */
const isOldHome = (database: DatabaseSyncInstance): boolean => Boolean(statSync(stampFileOf(database), { throwIfNoEntry: false })?.size)

export function stampOldHome(path: string): void {
  if (existsSync(path)) writeFile(`${realpathSync(path)}.stamp`, 'This database was a home of Headrace 0.4.0 or older.\n', path)
}

export function hasStamp(database: DatabaseSyncInstance): boolean {
  const id = applicationIdOf(database)
  return id === stamp || (id === 0 ? isOldHome(database) : hasStampFile(database))
}

export function writeStamp(database: DatabaseSyncInstance): void {
  if (applicationIdOf(database) === 0) database.exec(`pragma application_id = ${stamp}`)
}

/** Every home gets a stamp file, because the user may set an `application_id` at any time. */
export function writeStampFile(database: DatabaseSyncInstance): void {
  if (!hasStampFile(database) || isOldHome(database)) writeFile(stampFileOf(database), '')
  inheritPermissions(stampFileOf(database), String(database.location()))
}

const tablesIn = (database: DatabaseSyncInstance): string[] =>
  database
    .prepare("select name from pragma_table_list where schema = 'main' and type = 'table'")
    .all()
    .map(({ name }) => String(name))

export const hasAppRows = (database: DatabaseSyncInstance): boolean =>
  tablesIn(database).some((name) => !bookkeepingTables.test(name) && database.prepare(`select 1 from ${quoteIdentifier(name)}`).get())

/** Returns a phrase for what a home has lost. Returns null if the file is an intact home, is no home, or has been reset. */
export function lossIn(database: DatabaseSyncInstance, marker: FileMarker | null): string | null {
  const tables = tablesIn(database)
  if (marker === null) {
    // The app's other files also have headrace_home, and a coordinator's file has headrace_decision.
    const hasRemains = homeTableNames().some((name) => !['headrace_home', 'headrace_decision'].includes(name) && tables.includes(name))
    if (!hasRemains && !(hasStamp(database) && hasAppRows(database))) return null
    if (hasRemains || applicationIdOf(database) === stamp) return "Headrace's tables"
    return `Headrace's tables (if the database is new, delete ${stampFileOf(database)})`
  }
  if (marker.position === null || moveStateOf(database) !== null) return null
  const missing = homeTableNames(sqliteVersion(database, homeTables)).filter((name) => !tables.includes(name))
  return missing.length === 0 ? null : `Headrace's tables ${missing.join(', ')}`
}

/** Removes the remains of a home, so that the next start creates a new home. Must run in a transaction. */
export function eraseHome(database: DatabaseSyncInstance): void {
  for (const name of homeTableNames()) database.exec(`drop table if exists ${name}`)
  if (applicationIdOf(database) === stamp) database.exec('pragma application_id = 0')
  rmSync(stampFileOf(database), { force: true })
}
