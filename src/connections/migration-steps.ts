/**
 * Tables of Headrace change by numbered steps. A subject hands in its `Tables`;
 * `postgres/migration-steps.ts`, `mysql/migration-steps.ts` and `sqlite/migration-steps.ts` run the steps that a
 * database lacks, in order and under a lock, and record the version.
 *
 * What must hold:
 * - A step runs once. Only step 1 runs again, on tables of version 1, to make a
 *   table that is missing.
 * - A version is recorded only on tables that have all steps up to it.
 * - Tables of a higher version than the last step are refused, and left as they are.
 * - A step that was released never changes (`test/compatibility/steps`).
 */
import { HeadraceError } from '../std/errors/errors.ts'

export interface Step {
  /** Of the tables after this step: 1 for the step that makes them, then rising. */
  readonly version: number
  /** Statements, each ended by a semicolon. After step 1 on MySQL: one statement. */
  readonly sql: string
  /**
   * After step 1 on MySQL, where a step commits before it is recorded: a condition in SQL
   * that holds once `sql` has run. A step that was cut off is then only recorded.
   */
  readonly done?: string
}

/** Where the version of tables is kept. */
export interface VersionRecord {
  /** Without this table, the version is 0. Null where the record needs none. */
  readonly table: string | null
  /** An expression in SQL; null counts as 0. */
  readonly read: string
  /** Statements, each ended by a semicolon; on MySQL at most one. */
  write(version: number): string
}

/** The tables of one subject on one engine. */
export interface Tables {
  /** In messages, such as 'the tables of the queue'. */
  readonly name: string
  readonly steps: readonly Step[]
  /**
   * The step from the tables of the first release to version 1. Their record cannot tell
   * them from later ones, so the condition `found` does. `sql` leaves them recorded as version 1.
   */
  readonly fromFirstRelease?: { readonly found: string; readonly sql: string }
  /** In PostgreSQL: statements that run before any step when tables of an older version exist, to lock them. */
  readonly beforeUpgrade?: string
  /** Default: a note on the first table of step 1, which is dropped with that table. Without a note, it has version 1. */
  readonly record?: VersionRecord
  /** Functions in PostgreSQL, as they are today: replaced after the steps. A change needs a step, which may be empty. */
  readonly functions?: string
  /** What to do about older tables. Default: run headrace migrate. */
  readonly remedy?: string
  /** The code for newer tables. Default: 'tables-outdated'. */
  readonly newerCode?: 'data-version'
}

/** Of a subject whose tables users make by a script, on any engine. */
export type TablesByEngine = Readonly<Record<'postgres' | 'mysql' | 'sqlite', Pick<Tables, 'name' | 'steps'>>>

/** The version that this Headrace works with. */
export const lastVersion = ({ steps }: Pick<Tables, 'steps'>): number => steps.at(-1)?.version ?? 1

/** `where` names the database, such as PostgreSQL 'stock'. `version` is a text where a script fills it in. */
export const newerVersionMessage = (tables: Tables, where: string, version: number | string): string =>
  `A newer version of Headrace has created ${tables.name} in ${where}: their format is ${version}, and this version supports up to ${lastVersion(tables)}. Use the newer Headrace; nothing was changed.`

/** `engineMessage`: what the engine has said of `columnsProbe`. */
export const unknownLayoutMessage = (tables: Tables, where: string, engineMessage: string): string =>
  `No version of Headrace matches the layout of ${tables.name} in ${where} (${engineMessage}). Restore the tables from a backup, or drop them if you do not need their data.`

interface ErrorExtras {
  readonly details?: Readonly<Record<string, string | number>>
  readonly cause?: unknown
}

/** Why tables of this version cannot be used as they are; null when they can. Those of the first release have version 0. */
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

/** Throws for tables that no step can bring to this version. One that is no number is of a newer Headrace, too. */
export function refuseNewer(tables: Tables, where: string, version: number, extras?: ErrorExtras): void {
  if (!(version <= lastVersion(tables))) throw versionRefusal(tables, where, version, extras)
}

export interface CreatedTable {
  readonly name: string
  readonly columns: readonly string[]
}

/** What begins a line of a table that is no column. */
const notColumn = /^(?:primary key|constraint |unique |key \w+ \()/i

/** The tables that step 1 makes unless they exist. It reads the plain SQL of our own steps, no other. */
export function createdTables({ steps }: Pick<Tables, 'steps'>): CreatedTable[] {
  const sql = steps.find(({ version }) => version === 1)?.sql.replace(/--.*/g, '') ?? ''
  return [...sql.matchAll(/create table if not exists (\S+) \(([^;]*)/gi)].map(([, name = '', rest = '']) => {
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
 * CREATE TABLE IF NOT EXISTS passes over any table of that name. What follows SELECT here
 * reads nothing, and fails when a table lacks a column of step 1. Null when step 1 passes over none.
 */
export function columnsProbe(tables: Tables): string | null {
  const created = createdTables(tables)
  if (created.length === 0) return null
  const columns = created.map(({ columns }, index) => columns.map((column) => `t${index}.${column}`).join(', '))
  return `${columns.join(',\n  ')}\nfrom ${created.map(({ name }, index) => `${name} t${index}`).join(', ')} where false`
}

/** The table that has the note with the version, for tables without a record of their own. */
export const versionNoteTable = (tables: Tables): CreatedTable => createdTables(tables)[0] as CreatedTable

/** Statements that others may follow. The script of the fence is one without a semicolon. */
export const withSemicolon = (sql: string): string => sql.trim().replace(/[^;]$/, '$&;')

/** A text as SQL quotes it. It has no backslash, which MySQL reads in two ways. */
export const sqlLiteral = (text: string): string => `'${text.replaceAll("'", "''")}'`
