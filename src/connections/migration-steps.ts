/**
 * Headrace's tables change through numbered migration steps. Each component describes its tables as a `Tables` object.
 * `postgres/migration-steps.ts`, `mysql/migration-steps.ts` and `sqlite/migration-steps.ts` run the steps that a
 * database lacks, in order and under a lock, and record the version.
 *
 * A *version note* stores the version in the comment of a table, or on SQLite in the name of an index.
 *
 * Invariants:
 * - Each step runs once. The exception is step 1, which runs again on version 1 to create a missing table.
 * - A version is recorded only after all steps up to that version have run.
 * - Tables with a higher version than the last known step are refused and left unchanged.
 * - A released step never changes (see `test/compatibility/steps`).
 */
import { HeadraceError } from '../std/errors/errors.ts'

export interface Step {
  /** The version after this step. The step that creates the tables has version 1, and each later step has a higher one. */
  readonly version: number
  /** SQL statements, each terminated by a semicolon. On MySQL, every step after step 1 must be a single statement. */
  readonly sql: string
  /**
   * A SQL condition that is true once `sql` has run. Required on MySQL for every step after step 1, because MySQL
   * commits a step before its version is recorded. If a migration was interrupted between the two, the next migration
   * only records the version.
   */
  readonly done?: string
}

export interface VersionRecord {
  /** The table that stores the version, or null if no table does. If this table does not exist, the version is 0. */
  readonly table: string | null
  /** A SQL expression for the version. A NULL result counts as 0. */
  readonly read: string
  /** Returns the statements that store the version, each terminated by a semicolon. On MySQL, there may be at most one. */
  write(version: number): string
}

export interface Tables {
  /** The name that error messages use, such as 'the tables of the queue'. */
  readonly name: string
  readonly steps: readonly Step[]
  /**
   * The step that migrates the tables of the first release to version 1. The stored version cannot distinguish those
   * tables from later tables, so the SQL condition `found` detects them. After `sql` has run, the stored version is 1.
   */
  readonly fromFirstRelease?: { readonly found: string; readonly sql: string }
  /** PostgreSQL only: statements that lock existing tables of an older version. They run before any migration step. */
  readonly beforeUpgrade?: string
  /** By default, the version is in a note on the first table of step 1, and is dropped with it. No note means version 1. */
  readonly record?: VersionRecord
  /**
   * PostgreSQL only: the current definitions of the SQL functions, which are replaced after the migration steps have
   * run. Changing a function requires a new step, which may be empty.
   */
  readonly functions?: string
  /** The advice in the error message about tables of an older version. Default: run `headrace migrate`. */
  readonly remedy?: string
  /** The error code for tables of a newer version. Default: 'tables-outdated'. */
  readonly newerCode?: 'data-version'
}

/** The tables that users create themselves with a SQL script. */
export type TablesByEngine = Readonly<Record<'postgres' | 'mysql' | 'sqlite', Pick<Tables, 'name' | 'steps'>>>

export const lastVersion = ({ steps }: Pick<Tables, 'steps'>): number => steps.at(-1)?.version ?? 1

/** `where` names the database, such as PostgreSQL 'stock'. `version` is a placeholder if a SQL script fills in the number. */
export const newerVersionMessage = (tables: Tables, where: string, version: number | string): string =>
  `A newer version of Headrace has created ${tables.name} in ${where}: their format is ${version}, and this version supports up to ${lastVersion(tables)}. Use the newer Headrace; nothing was changed.`

/** `engineMessage` is the error message with which the database failed the `columnsProbe` query. */
export const unknownLayoutMessage = (tables: Tables, where: string, engineMessage: string): string =>
  `No version of Headrace matches the layout of ${tables.name} in ${where} (${engineMessage}). Restore the tables from a backup, or drop them if you do not need their data.`

interface ErrorExtras {
  readonly details?: Readonly<Record<string, string | number>>
  readonly cause?: unknown
}

/** Returns null if tables of this version can be used. The tables of the first release have version 0. */
export function versionRefusal(tables: Tables, where: string, version: number, { details, cause }: ErrorExtras = {}): HeadraceError | null {
  const needed = lastVersion(tables)
  if (version === needed) return null
  const options = { details: { ...details, version, needed }, cause }
  if (!(version < needed))
    return new HeadraceError(tables.newerCode ?? 'tables-outdated', newerVersionMessage(tables, where, version), options)
  const { name, remedy = 'Run headrace migrate: it upgrades them in place.' } = tables
  return new HeadraceError(
    'tables-outdated',
    `In ${where}, ${name} have version ${version}; this Headrace needs version ${needed}. ${remedy}`,
    options,
  )
}

/** A version that is not a number also counts as newer. */
export function refuseNewer(tables: Tables, where: string, version: number, extras?: ErrorExtras): void {
  if (!(version <= lastVersion(tables))) throw versionRefusal(tables, where, version, extras)
}

export interface CreatedTable {
  readonly name: string
  readonly columns: readonly string[]
}

const notColumn = /^(?:primary key|constraint |unique |key \w+ \()/i

/** Returns the tables that step 1 creates with CREATE TABLE IF NOT EXISTS. Parses only the simple SQL of Headrace's steps. */
export function createdTables({ steps }: Pick<Tables, 'steps'>): CreatedTable[] {
  // A quoted schema name may contain spaces, and two hyphens that start no comment.
  const sql = steps.find(({ version }) => version === 1)?.sql.replace(/(["`][^"`\n]*["`]\.)|--.*/g, '$1') ?? ''
  return [...sql.matchAll(/create table if not exists ((?:["`][^"`]*["`]\.)?\S+) \(([^;]*)/gi)].map(([, name = '', rest = '']) => {
    const lines = ['']
    let depth = 0
    for (const character of rest) {
      if (character === '(') depth++
      else if (character === ')' && --depth < 0) break
      if (character === ',' && depth === 0) lines.push('')
      else lines[lines.length - 1] += character
    }
    return { name, columns: lines.map((line) => line.trim()).flatMap((line) => (notColumn.test(line) ? [] : line.split(/\s/, 1))) }
  })
}

/**
 * Returns the text after SELECT for a query that reads no rows, and that fails if a table lacks a column of migration
 * step 1. The check is needed because CREATE TABLE IF NOT EXISTS accepts any existing table with the same name. Returns
 * null if step 1 has no such CREATE statement.
 */
export function columnsProbe(tables: Tables): string | null {
  const created = createdTables(tables)
  if (created.length === 0) return null
  const columns = created.map(({ columns }, index) => columns.map((column) => `t${index}.${column}`).join(', '))
  return `${columns.join(',\n  ')}\nfrom ${created.map(({ name }, index) => `${name} t${index}`).join(', ')} where false`
}

export const versionNoteTable = (tables: Tables): CreatedTable => createdTables(tables)[0] as CreatedTable

/** Lets more statements follow. The script that creates the fence table has no final semicolon. */
export const withSemicolon = (sql: string): string => sql.trim().replace(/[^;]$/, '$&;')

/** The string must not contain a backslash, because its meaning in MySQL depends on the SQL mode. */
export const sqlLiteral = (text: string): string => `'${text.replaceAll("'", "''")}'`
