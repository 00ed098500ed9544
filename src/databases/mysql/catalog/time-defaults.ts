/** Recognises the defaults that read the server's clock, and builds the SQL that replaces them (`sql/time-defaults.ts`). */
import { clockPlaceholder, digitsIn, isPlainTimestamp, leadUsMax, type RisingTime, timeDefaultOf } from '../../sql/time-defaults.ts'
import type { TimeDefault } from '../../table-contract.ts'

/** Matches a reading of the clock with fractional seconds. Headrace's sessions are in UTC, so all of these functions agree. */
const clock = /\b(?:current_timestamp|utc_timestamp|now|sysdate)\(([1-6])\)/gi

/** `defaultSql` is the rest of the column's line in SHOW CREATE TABLE, after DEFAULT. */
export function timeDefaultsOf(name: string, type: string, defaultSql: string | null): TimeDefault[] {
  const [expression = ''] = (defaultSql ?? '').split(/ (?:ON UPDATE |COMMENT '|INVISIBLE|WITHOUT SYSTEM |\/\*)/)
  // The server does not print strings faithfully, and a default may refer to other columns.
  if (/['"`]/.test(expression) || /^(date|datetime|timestamp)$/.test(type)) return []
  const sql = expression.replace(clock, `cast(${clockPlaceholder} as datetime($1))`)
  // `sysdate()` rises by itself, and may be finer than the row's time.
  return /\bsysdate\b/i.test(expression) && !isPlainTimestamp(type, sql) ? [] : timeDefaultOf(name, sql, digitsIn(type, sql))
}

export function risingTimeSql(time: RisingTime): string {
  // `now(3)` cuts off the remaining digits, where MySQL's cast would round them up.
  const digits = / as datetime\((\d)\)/.exec(time.default.parts[1] as string)?.[1]
  const limit = time.default.isGuarded ? `now(${digits})` : `now(6) + interval ${leadUsMax} microsecond`
  return time.sqlAt(`least(greatest(now(6), timestamp'${time.floorText}') + interval ${time.offsetUs} microsecond, ${limit})`)
}

export const clockSql = "timestampdiff(microsecond, timestamp'1970-01-01 00:00:00', now(6))"
