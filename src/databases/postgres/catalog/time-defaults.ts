/** Recognises the defaults that read PostgreSQL's clock, and builds the SQL that replaces them (`sql/time-defaults.ts`). */
import { guardedTime, hiddenTableCheck } from '../../../connections/postgres/errors.ts'
import { quoteTableName } from '../../../std/text/sql-names.ts'
import {
  clockPlaceholder,
  digitsIn,
  guardedByChecks,
  isPlainTimestamp,
  leadUsMax,
  RisingTime,
  timeDefaultOf,
} from '../../sql/time-defaults.ts'
import type { TableCall } from '../../sql/method-call.ts'
import type { TimeDefault } from '../../table-contract.ts'
import { literal } from '../methods/values.ts'
import { isOwnTrigger } from './own-triggers.ts'

/** Matches a reading of the clock, as the server prints it. It also matches quoted text, so that no reading is found inside. */
const quotedOrClock =
  /('[^']*'|"[^"]*")|(?<![\w.$])(?:(?:now|(?:transaction|statement|clock)_timestamp)\(\)|(?:CURRENT_|(LOCAL))TIMESTAMP\b(\(\d\))?)/g

const withPlaceholders = (sql: string): string =>
  sql.replace(quotedOrClock, (_, quoted, local, digits = '') => quoted ?? `(${clockPlaceholder}::timestamp${local ? '' : 'tz'}${digits})`)

export function timeDefaultsOf(
  columns: readonly {
    readonly name: string
    readonly type: string
    readonly baseType?: string | null
    readonly defaultSql: string | null
    readonly mayReplaceDefault: boolean
    readonly namesUserObject?: boolean | null
    readonly isDefaultGuarded: boolean
  }[],
  checks: readonly string[],
  mayHaveTriggers: boolean,
): readonly TimeDefault[] {
  if (columns.some((each) => !each.mayReplaceDefault && withPlaceholders(each.defaultSql ?? '').includes(clockPlaceholder))) return []
  const defaults = columns.flatMap(({ name, defaultSql, isDefaultGuarded, ...column }) => {
    const type = column.baseType ?? column.type
    if (defaultSql === null || type === 'date' || column.namesUserObject === true) return []
    const sql = withPlaceholders(defaultSql)
    // `clock_timestamp()` rises by itself, and may be finer than the row's time.
    return defaultSql.includes('clock_timestamp()') && !isPlainTimestamp(type, sql)
      ? []
      : timeDefaultOf(name, sql, digitsIn(type, sql), isDefaultGuarded)
  })
  const hasRunningClock = (column: string): boolean =>
    columns.some(({ name, defaultSql }) => name === column && /\b(clock|statement)_timestamp\(/.test(defaultSql ?? ''))
  return guardedByChecks(defaults, checks, mayHaveTriggers, hasRunningClock)
}

/** Leaves the default times of a call's rows to the database. */
export function withPlainTimes(call: TableCall): TableCall {
  if (call.method !== 'insertMany' && call.method !== 'upsertMany') return call
  const isKept = (column: string): boolean => !(call.rows[0]?.[column] instanceof RisingTime)
  if (Object.keys(call.rows[0] ?? {}).every(isKept)) return call
  const rows = call.rows.map((row) => Object.fromEntries(Object.entries(row).filter(([column]) => isKept(column))))
  if (call.method === 'insertMany') return { ...call, rows }
  return { ...call, rows, options: { ...call.options, insertOnly: call.options.insertOnly?.filter(isKept) } }
}

/** Returns a statement that fails if the call's table name now means a table whose times differ, or are guarded differently. Null if it cannot. */
export function hiddenTableCheckSql(call: TableCall): string | null {
  if ((call.method !== 'insertMany' && call.method !== 'upsertMany') || call.table.includes('.')) return null
  const columns = Object.entries(call.rows[0] ?? {}).flatMap(([column, value]) => (value instanceof RisingTime ? literal(column) : []))
  if (columns.length === 0) return null
  const factsOf = (oid: string): string => `select attname, atttypid, atttypmod, pg_get_expr(adbin, adrelid), relkind,
      array(select conname from pg_constraint where conrelid = attrelid and contype = 'c' order by 1),
      array(select polname from pg_policy where polrelid = attrelid order by 1),
      exists (select from pg_trigger where tgrelid = attrelid and ${isOwnTrigger})
    from pg_attribute join pg_class t on t.oid = attrelid left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
    where attrelid = ${oid} and attname in (${columns.join()})`
  const [described, meant] = [`${call.options.schema?.identity}::oid`, `to_regclass(${literal(quoteTableName(call.table))})`]
  return `${hiddenTableCheck} not pg_table_is_visible(${described}) and exists (${factsOf(described)} except ${factsOf(meant)})
    then 'hidden' else '1' end)::int`
}

/** `floor` is the SQL for the text of the floor, and `offset` is the SQL for a number of microseconds. */
export function risingTimeSql(time: RisingTime, floor: string, offset: string): string {
  const clock = time.default.isGuarded ? 'now()' : 'statement_timestamp()'
  const limit = time.default.isGuarded ? clock : `${clock} + interval '${leadUsMax} microseconds'`
  const sql = time.sqlAt(
    `least(greatest(${clock}, ${floor}::timestamp at time zone 'UTC') + ${offset} * interval '1 microsecond', ${limit})`,
  )
  return time.default.isGuarded ? `${guardedTime} ${sql}` : sql
}

const microsecondsOf = (time: string): string => `(extract(epoch from ${time}) * 1000000)::bigint`
export const clockSql = microsecondsOf('clock_timestamp()')
export const nowSql = microsecondsOf('now()')
