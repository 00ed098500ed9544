/**
 * Runs migration steps (see `connections/migration-steps.ts`) on a SQLite file. The steps and the update of the stored
 * version are committed in one transaction.
 *
 * SQLite's SQL cannot change a table conditionally. So the script for users contains only step 1, and Headrace runs the
 * later steps when it opens the file. The text of that script must never change, because users may have included it as
 * a step in their own migrations.
 */
import type { DatabaseSync } from 'node:sqlite'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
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

/** Returns the script that creates the tables in version 1. The script is idempotent. */
export const sqliteScript = ({ steps }: Tables): string => (steps[0] as Step).sql

const selectNumber = (database: DatabaseSync, expression: string): number =>
  Number((database.prepare(`select ${expression} as answer`).get() as { readonly answer: number | null }).answer)

const hasObject = (database: DatabaseSync, name: string): boolean =>
  selectNumber(database, `exists (select 1 from sqlite_master where name = '${name}')`) === 1

/** By default, an empty index's name has the version. SQLite has no table comments, and `user_version` is the user's. */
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

const isOfFirstRelease = (database: DatabaseSync, { fromFirstRelease }: Tables): boolean =>
  fromFirstRelease !== undefined && selectNumber(database, fromFirstRelease.found) === 1

/** Checks all tables that the script creates, because a single matching name could belong to a table of the user. */
export const hasTables = (database: DatabaseSync, tables: Tables): boolean =>
  createdTables(tables).every(({ name }) => hasObject(database, name))

/** Returns 0 if the tables are missing, or have the layout of Headrace's first release. */
export function sqliteVersion(database: DatabaseSync, tables: Tables): number {
  const { table, read } = recordOf(tables)
  return (table !== null && !hasObject(database, table)) || isOfFirstRelease(database, tables) ? 0 : selectNumber(database, read)
}

/** Earlier releases ran step 1 without a transaction, so a killed process may have left out a table or an index. */
const lacksPart = (database: DatabaseSync, tables: Tables): boolean =>
  [...sqliteScript(tables).matchAll(/(?:table|index) if not exists (\w+)/g)].some(([, name = '']) => !hasObject(database, name))

/** Returns true if `runSqliteSteps` has work to do. Only reads. Throws if the tables are newer than this version. */
export function lacksSteps(database: DatabaseSync, tables: Tables, where: string): boolean {
  const version = sqliteVersion(database, tables)
  refuseNewer(tables, where, version)
  return version < lastVersion(tables) || (version === 1 && lacksPart(database, tables))
}

/** The caller must be in a transaction that holds the write lock. Throws if the tables are newer than this version. */
export function runSqliteSteps(database: DatabaseSync, tables: Tables, where: string): void {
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

export const stepsSetUp = (tables: Tables, where: string): SetUp => ({
  isDue: (database) => lacksSteps(database, tables, where),
  run: (database) => runSqliteSteps(database, tables, where),
})

function probeColumns(database: DatabaseSync, tables: Tables, where: string): void {
  const probe = columnsProbe(tables)
  try {
    if (probe !== null) database.exec(`select ${probe}`)
  } catch (error) {
    if (!errorMessage(error).includes('no such column')) throw error
    throw new HeadraceError('tables-outdated', unknownLayoutMessage(tables, where, errorMessage(error)), { cause: error })
  }
}
