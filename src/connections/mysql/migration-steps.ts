/**
 * Runs migration steps on MySQL and MariaDB (see `connections/migration-steps.ts`). Each statement has a SQL condition
 * that shows whether it still has to run. Headrace and the script in a user's migration therefore make the same
 * decisions.
 *
 * A statement that alters a table commits implicitly, before the new version is recorded. So each step is a single
 * statement, and its `done` condition shows whether it has run:
 *
 *   not done ── run sql ──> done, not recorded ── record version ──> recorded
 *
 * An interrupted script can resume from any of these three states.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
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

/** Includes the database name, because named locks are server-wide. A lock's name has at most 64 characters. */
const lock = "left(concat('headrace ', database()), 64)"
/** How long a migration script waits for a concurrent migration to release the lock. */
const scriptWaitS = 600
/** If the migrating process is paused or has died, the server closes its session after this time, which releases the lock. */
const idleSMax = 30

/** For use as `done` in a step. */
export const hasColumn = (table: string, column: string): string =>
  `exists (select 1 from information_schema.columns where table_schema = database() and table_name = '${table}' and column_name = '${column}')`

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

/** If `when` is set, `sql` contains at most one statement. */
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
 * MySQL has no IF statement outside stored programs, so the script selects the statement as a string and runs it as
 * dynamic SQL. The script's COMMIT statements are for sessions without autocommit: SET locks the rows that it reads,
 * and two sessions that kept those locks would deadlock when they record the version of the tables.
 */
const toScript = ({ when, sql }: GuardedStatement): string =>
  when === undefined ? sql : dynamicSql(`if(${when},\n  ${sqlLiteral(sql.trim().replace(/;$/, ''))}, 'do 0')`)

export const dynamicSql = (text: string): string => `\nset @headrace_step = ${text}; commit;
prepare headrace_step from @headrace_step; execute headrace_step; deallocate prepare headrace_step; commit;\n`

/** The script must run in one session. It is safe to run repeatedly and concurrently, and leaves newer tables unchanged. */
export function mysqlScript(tables: Tables): string {
  const [createSql = '', ...changes] = tables.steps.map((step, index) => statementsOf(tables, step, index).map(toScript).join(''))
  if (changes.length === 0) return createSql
  return `${withSemicolon(createSql)}\ndo get_lock(${lock}, ${scriptWaitS}); commit;${changes.join('')}do release_lock(${lock});\n`
}

/** Sends one or more statements. Returns the rows if the text is a single statement. */
type Query = (text: string) => Promise<readonly Readonly<Record<string, unknown>>[]>

/** The query fails if the table that stores the version is missing. */
export const selectVersion = (tables: Tables): string => `select coalesce(${recordOf(tables).read}, 0) as version`

/** The session holds the lock until it is closed, and may acquire it again. Throws 'sql-busy' after `waitS` seconds. */
export async function lockMysqlSteps(query: Query, where: string, waitS: number): Promise<void> {
  await query(`set autocommit = 1, wait_timeout = ${idleSMax}`)
  const [got] = await query(`select get_lock(${lock}, ${waitS}) as locked`)
  if (Number(got?.['locked']) !== 1) throw new HeadraceError('sql-busy', `Another migration of ${where} is in progress.`)
}

/**
 * Creates or upgrades the tables in the same way as the script from `mysqlScript`. The session must allow multiple
 * statements per call, and holds the migration lock until it is closed. Throws 'tables-outdated', the driver's errors,
 * or 'sql-busy' if another session holds the lock for longer than `waitS` seconds.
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
    // Evaluate the condition with a query, because a server refuses PREPARE once it has reached max_prepared_stmt_count.
    for (const { when, sql } of tables.steps.flatMap((step, index) => statementsOf(tables, step, index)))
      if (when === undefined || Number((await query(`select ${when} as due`))[0]?.['due']) === 1) await query(sql)
  } catch (error) {
    if (errnoOf(error) !== errno.unknownColumn) throw error
    throw new HeadraceError('tables-outdated', unknownLayoutMessage(tables, where, errorMessage(error)), { cause: error })
  }
  const refusal = versionRefusal(tables, where, await version())
  if (refusal !== null) throw refusal
}
