/** Recognises the defaults that read SQLite's clock, and evaluates them (`sql/time-defaults.ts`). The clock has milliseconds. */
import type { Row, SqlValue } from '../../contract.ts'
import { clockPlaceholder, leadUsMax, RisingTime, timeDefaultOf } from '../../sql/time-defaults.ts'
import type { TimeDefault } from '../../table-contract.ts'
import type { PackedRows } from '../methods/flattened-row-values.ts'

export function timeDefaultsOf(name: string, defaultSql: string | null): TimeDefault[] {
  // A quoted string is a constant. SQLite reports an expression without its outer parentheses.
  if (defaultSql === null || /^('([^']|'')*'|"[^"]*")$/.test(defaultSql) || !/%[fJ]|subsec|julianday/i.test(defaultSql)) return []
  // The date functions also read the clock if the time is left out.
  const sql = defaultSql
    .replace(/(?<=[(,]\s*)'now'(?=\s*[,)])/gi, clockPlaceholder)
    .replace(/(\b(?:(?:date)?time|unixepoch|julianday)\s*\(|\bstrftime\s*\(\s*'[^']*'\s*,)(?=\s*'subsec)/gi, `$1${clockPlaceholder}, `)
    .replace(/\bjulianday\s*\((?=\s*\))/gi, `$&${clockPlaceholder}`)
    .replace(/\bstrftime\s*\(\s*'[^']*'(?=\s*\))/gi, `$&, ${clockPlaceholder}`)
  return timeDefaultOf(name, `${sql}\n`, 3)
}

export const clockSql = "cast(round(unixepoch('subsec') * 1000) as integer) * 1000"

/** Replaces each `RisingTime` in the rows with its value. */
export function withTimeValues(rows: PackedRows, query: (text: string, values: readonly SqlValue[]) => Row[]): PackedRows {
  const width = rows.columns.length
  const positions = [...rows.columns.keys()].filter((position) => rows.values[position] instanceof RisingTime)
  if (positions.length === 0) return rows
  const clockUs = Number(query(`select ${clockSql} as clock`, [])[0]?.['clock'])
  const values = [...rows.values]
  for (const position of positions) {
    const times = values.filter((_, index) => index % width === position) as unknown as RisingTime[]
    const timesUs = times.map(({ floorUs, offsetUs, staysBehind }) =>
      Math.min(Math.max(clockUs, floorUs) + offsetUs, clockUs + (staysBehind ? 0 : leadUsMax)),
    )
    // Like 'now', a time with a zone is not shifted by the modifier 'utc'.
    const sql = (times[0] as RisingTime).sqlAt("datetime(value / 1e6, 'unixepoch', 'subsec') || 'Z'")
    const results = query(`select ${sql} as result from json_each(?) order by key`, [JSON.stringify(timesUs)])
    for (const [index, { result }] of results.entries()) values[index * width + position] = result
  }
  return { ...rows, values }
}
