/**
 * Runs steps in a SQLite file (`migration-steps.ts`), in one transaction with their record.
 *
 * SQL in SQLite cannot decide whether to change a table. So the script for users is step 1
 * alone, and Headrace runs the further steps when it opens the file. That script also must
 * stay the same text: it may be a step of the user's own schema.
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import {
  columnsProbe,
  lastVersion,
  createdTables,
  versionNoteTable,
  refuseNewer,
  type Step,
  type Tables,
  unknownLayoutMessage,
  type VersionRecord,
} from '../migration-steps.ts'
import type { SetUp } from './file.ts'

/** Makes the tables of version 1. Safe to run again. */
export const sqliteScript = ({ steps }: Tables): string => (steps[0] as Step).sql

const selectNumber = (database: DatabaseSyncInstance, expression: string): number =>
  Number((database.prepare(`select ${expression} as answer`).get() as { readonly answer: number | null }).answer)

const hasObject = (database: DatabaseSyncInstance, name: string): boolean =>
  selectNumber(database, `exists (select 1 from sqlite_master where name = '${name}')`) === 1

/** The note is the name of an index that holds no row: SQLite has no comments, and `user_version` is the user's. */
function recordOf(tables: Tables): VersionRecord {
  if (tables.record !== undefined) return tables.record
  const { name, columns } = versionNoteTable(tables)
  const note = `${name}_version_`
  return {
    table: name,
    read: `(select coalesce(max(substr(name, ${note.length + 1}) + 0), 1) from sqlite_master where tbl_name = '${name}' and name glob '${note}*')`,
    write: (version) => (version === 1 ? '' : `create index ${note}${version} on ${name} (${columns[0]}) where 0;`),
  }
}

const isOfFirstRelease = (database: DatabaseSyncInstance, { fromFirstRelease }: Tables): boolean =>
  fromFirstRelease !== undefined && selectNumber(database, fromFirstRelease.found) === 1

/** Whether the file has all tables that the script makes: one of their names alone may be a table of the user. */
export const hasTables = (database: DatabaseSyncInstance, tables: Tables): boolean =>
  createdTables(tables).every(({ name }) => hasObject(database, name))

/** 0 when the tables are missing, or of the first release. */
export function sqliteVersion(database: DatabaseSyncInstance, tables: Tables): number {
  const { table, read } = recordOf(tables)
  return (table !== null && !hasObject(database, table)) || isOfFirstRelease(database, tables) ? 0 : selectNumber(database, read)
}

/** Releases ran step 1 without a transaction: one that was killed has left a part of it. */
const lacksPart = (database: DatabaseSyncInstance, tables: Tables): boolean =>
  [...sqliteScript(tables).matchAll(/(?:table|index) if not exists (\w+)/g)].some(([, name = '']) => !hasObject(database, name))

/** Whether `runSqliteSteps` has work to do. It only reads. Throws for newer tables. */
export function lacksSteps(database: DatabaseSyncInstance, tables: Tables, where: string): boolean {
  const version = sqliteVersion(database, tables)
  refuseNewer(tables, where, version)
  return version < lastVersion(tables) || (version === 1 && lacksPart(database, tables))
}

/** Runs the steps that the file lacks, in the caller's transaction, which has the write lock. Throws for newer tables. */
export function runSqliteSteps(database: DatabaseSyncInstance, tables: Tables, where: string): void {
  if (tables.fromFirstRelease !== undefined && isOfFirstRelease(database, tables)) database.exec(tables.fromFirstRelease.sql)
  const found = sqliteVersion(database, tables)
  refuseNewer(tables, where, found)
  if (found === 1 && lacksPart(database, tables)) database.exec(sqliteScript(tables))
  for (const { version, sql } of tables.steps) {
    if (version <= found) continue
    database.exec(sql)
    if (version === 1) probeColumns(database, tables, where)
    database.exec(recordOf(tables).write(version))
  }
}

/** The two, for `setUpFile` or for opening a file. */
export const stepsSetUp = (tables: Tables, where: string): SetUp => ({
  isDue: (database) => lacksSteps(database, tables, where),
  run: (database) => runSqliteSteps(database, tables, where),
})

function probeColumns(database: DatabaseSyncInstance, tables: Tables, where: string): void {
  const probe = columnsProbe(tables)
  try {
    if (probe !== null) database.exec(`select ${probe}`)
  } catch (error) {
    if (!errorMessage(error).includes('no such column')) throw error
    throw new HeadraceError('tables-outdated', unknownLayoutMessage(tables, where, errorMessage(error)), { cause: error })
  }
}
