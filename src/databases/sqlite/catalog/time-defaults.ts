/** Recognises the defaults that read SQLite's clock, and evaluates them (`sql/time-defaults.ts`). The clock has milliseconds. */
import type { Row, SqlValue } from '../../contract.ts'
import { clockPlaceholder, leadUsMax, RisingTime, timeDefaultOf } from '../../sql/time-defaults.ts'
import type { TimeDefault } from '../../table-contract.ts'
import type { PackedRows } from '../methods/flattened-row-values.ts'

/**
 * Matches the start of a date function up to its time argument, if that is 'now' or is left out. It also matches quoted
 * text, so that no call is found inside.
 */
const quotedOrClock =
  /'[^']*'|"[^"]*"|\b((?:date|time|datetime|unixepoch|julianday)\s*\(|strftime\s*\((?:'[^']*'|[^'(),])+(?:,|(?=\))))\s*(?:'now'|\('now'\)|(?=\)|('subsec)))/gi

/** Bytes that are joined with `||` become text, which would not survive its way through a string. */
const makesBytes = /\b(unhex|randomblob|zeroblob|char)\s*\(|\bx'|\bblob\b/i

export function timeDefaultsOf(name: string, defaultSql: string | null): TimeDefault[] {
  if (defaultSql === null || !/%[fJ]|subsec|julianday/i.test(defaultSql) || makesBytes.test(defaultSql)) return []
  const sql = defaultSql.replace(quotedOrClock, (quoted, start: string | undefined, modifier: string | undefined) =>
    start === undefined ? quoted : `${start}${/[(,]$/.test(start) ? '' : ', '}${clockPlaceholder}${modifier === undefined ? '' : ', '}`,
  )
  const defaults = timeDefaultOf(name, `${sql}\n`, 3)
  // A Julian day is inexact, so a cast of its multiple may give the previous millisecond.
  return /julianday|%J/i.test(sql) && sql.includes('*') ? defaults.map((each) => ({ ...each, stepUs: 2_000 })) : defaults
}

export const clockSql = "cast(round(unixepoch('subsec') * 1000) as integer) * 1000"

/** A whole number that SQLite must receive as a real, because a column without a numeric type stores an integer differently. */
export class WholeReal {
  readonly value: number

  constructor(value: number) {
    this.value = value
  }
}

/** Replaces each `RisingTime` in the rows with its value. */
export function withTimeValues(rows: PackedRows, query: (text: string, values: readonly SqlValue[]) => Row[]): PackedRows {
  const width = rows.columns.length
  const positions = [...rows.columns.keys()].filter((position) => rows.values[position] instanceof RisingTime)
  if (positions.length === 0) return rows
  const clockUs = Number(query(`select ${clockSql} as clock`, [])[0]?.['clock'])
  const values = [...rows.values]
  for (const position of positions) {
    const times = values.filter((_, index) => index % width === position) as unknown as RisingTime[]
    const timesUs = times.map(({ floorUs, offsetUs, default: { isGuarded } }) =>
      Math.min(Math.max(clockUs, floorUs) + offsetUs, clockUs + (isGuarded ? 0 : leadUsMax)),
    )
    // Like 'now', a time with a zone is not shifted by the modifier 'utc'.
    const sql = (times[0] as RisingTime).sqlAt("datetime(value / 1e6, 'unixepoch', 'subsec') || 'Z'")
    const results = query(
      `with defaults as materialized (select key, ${sql} as result from json_each(?))
        select result, typeof(result) = 'real' and result = round(result) as is_whole_real from defaults order by key`,
      [JSON.stringify(timesUs)],
    )
    for (const [index, { result, is_whole_real }] of results.entries())
      values[index * width + position] = is_whole_real === 1 ? (new WholeReal(Number(result)) as unknown as SqlValue) : result
  }
  return { ...rows, values }
}
