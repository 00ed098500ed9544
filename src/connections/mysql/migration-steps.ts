/**
 * Runs steps in MySQL and MariaDB (`migration-steps.ts`). Each statement has a condition in SQL that tells
 * whether it is missing, so Headrace and the script for a migration of the user decide alike.
 *
 * A statement that changes a table commits by itself, before its record. So a step is one
 * statement, and `done` tells whether it has run:
 *
 *   not done ── sql ──> done, not recorded ── record ──> recorded
 *
 * A script that was cut off goes on from any of the three.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { errno, errnoOf } from './errors.ts'
import {
  columnsProbe,
  withSemicolon,
  versionNoteTable,
  refuseNewer,
  type Step,
  sqlLiteral,
  type Tables,
  unknownLayoutMessage,
  type VersionRecord,
  versionRefusal,
} from '../migration-steps.ts'

/** Such a lock is one of the whole server, and its name has at most 64 characters. */
const lock = "left(concat('headrace ', database()), 64)"
/** How long a script waits for another one, in seconds. */
const scriptWaitS = 600
/** The server ends the session of a migration whose process stands still or is gone, and so frees the lock, after so many seconds. */
const idleSMax = 30

/** For `done` of a step. */
export const hasColumn = (table: string, column: string): string =>
  `exists (select 1 from information_schema.columns where table_schema = database() and table_name = '${table}' and column_name = '${column}')`

/** The note is the comment of the table. */
function recordOf(tables: Tables): VersionRecord {
  if (tables.record !== undefined) return tables.record
  const { name } = versionNoteTable(tables)
  return {
    table: name,
    read: `(select if(table_comment like 'headrace version %', substring_index(table_comment, ' ', -1) + 0, 1)
  from information_schema.tables where table_schema = database() and table_name = '${name}')`,
    write: (version) => (version === 1 ? '' : `alter table ${name} comment = 'headrace version ${version}';`),
  }
}

/** Statements, and the condition in SQL under which they run. With a condition, it is one statement or none. */
interface GuardedStatement {
  readonly sql: string
  readonly when?: string
}

function statementsOf(tables: Tables, { version, sql, done }: Step, index: number): GuardedStatement[] {
  const record = recordOf(tables)
  const recorded = `coalesce(${record.read}, 0)`
  if (version === 1) {
    if (record.write(1) === '') return [{ sql }]
    const when = `${recorded} < 1`
    return [{ sql }, { when, sql: `select ${columnsProbe(tables)}` }, { when, sql: record.write(1) }]
  }
  if (done === undefined) throw new HeadraceError('option-invalid', `Step ${version} of ${tables.name} needs 'done' on MySQL.`)
  const isNext = `${recorded} = ${tables.steps[index - 1]?.version ?? 1}`
  return [
    { when: `${isNext} and not (${done})`, sql },
    { when: `${isNext} and (${done})`, sql: record.write(version) },
  ]
}

/**
 * Outside of a stored program, MySQL has no IF: the statement is chosen as a text. The commits are for a session
 * without autocommit: SET locks what it reads, and two that kept those locks would deadlock at the record.
 */
const toScript = ({ when, sql }: GuardedStatement): string =>
  when === undefined ? sql : dynamicSql(`if(${when},\n  ${sqlLiteral(sql.trim().replace(/;$/, ''))}, 'do 0')`)

/** Runs the statement that an expression gives. */
export const dynamicSql = (text: string): string => `\nset @headrace_step = ${text}; commit;
prepare headrace_step from @headrace_step; execute headrace_step; deallocate prepare headrace_step; commit;\n`

/** Makes or upgrades the tables, in one session. Safe to run again, and by several at once. It changes no table that is newer. */
export function mysqlScript(tables: Tables): string {
  const [createSql = '', ...changes] = tables.steps.map((step, index) => statementsOf(tables, step, index).map(toScript).join(''))
  if (changes.length === 0) return createSql
  return `${withSemicolon(createSql)}\ndo get_lock(${lock}, ${scriptWaitS}); commit;${changes.join('')}do release_lock(${lock});\n`
}

/** Sends statements, and answers the rows of a single one. */
type Query = (text: string) => Promise<readonly Readonly<Record<string, unknown>>[]>

/** The statement that answers `version`. It fails when the table of the record is missing. */
export const selectVersion = (tables: Tables): string => `select coalesce(${recordOf(tables).read}, 0) as version`

/** The session keeps the lock until it ends, and may take it again. Throws 'sql-busy' when another one has it for `waitS`. */
export async function lockMysqlSteps(query: Query, where: string, waitS: number): Promise<void> {
  await query(`set autocommit = 1, wait_timeout = ${idleSMax}`)
  const [got] = await query(`select get_lock(${lock}, ${waitS}) as locked`)
  if (Number(got?.['locked']) !== 1) throw new HeadraceError('sql-busy', `Another migration of ${where} is in progress.`)
}

/**
 * Does what the script does, in a session that takes several statements at once, and throws the driver's errors.
 * The session keeps the lock until it ends. Throws 'tables-outdated', and 'sql-busy' when another one has the lock for `waitS`.
 */
export async function runMysqlSteps(query: Query, tables: Tables, where: string, waitS: number): Promise<void> {
  const version = async (): Promise<number> => {
    try {
      return Number((await query(selectVersion(tables)))[0]?.['version'])
    } catch (error) {
      if (errnoOf(error) === errno.noSuchTable) return 0
      throw error
    }
  }
  await lockMysqlSteps(query, where, waitS)
  refuseNewer(tables, where, await version())
  try {
    // Not by PREPARE, which a server refuses at its max_prepared_stmt_count.
    for (const { when, sql } of tables.steps.flatMap((step, index) => statementsOf(tables, step, index)))
      if (when === undefined || Number((await query(`select ${when} as due`))[0]?.['due']) === 1) await query(sql)
  } catch (error) {
    if (errnoOf(error) !== errno.unknownColumn) throw error
    throw new HeadraceError('tables-outdated', unknownLayoutMessage(tables, where, errorMessage(error)), { cause: error })
  }
  const refusal = versionRefusal(tables, where, await version())
  if (refusal !== null) throw refusal
}
