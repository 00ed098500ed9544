/**
 * Describes column defaults that read the clock, such as `default now()`. An engine reads its clock once for a
 * transaction or a statement, so all rows of a batch would get the same time. Inserts of `tables` therefore evaluate
 * such a default themselves, with this time in place of the clock:
 *
 *   min(max(clock, floor) + offset, clock + leadUsMax)
 *
 * The clock is the database's, at the start of the statement. `owner/tables/insert-times.ts` chooses the floor and the
 * offset. Times are in microseconds since 1970.
 *
 * A table's defaults are *guarded* if it has triggers, or if a check, a generated column, a policy or a domain mentions
 * one of their columns. A check such as `updated_at >= created_at` would refuse a later update if `created_at` were
 * ahead of the clock. So guarded times have no lead, and their clock is the one that `now()` reads.
 *
 * The start of a range can move in neither direction: it would pass the range's end, or overlap the previous range. So
 * if one default is part of a range, all defaults of its table are left to the database, and stay equal.
 */
import type { Row } from '../contract.ts'
import type { Clock, TableSchema, TimeDefault } from '../table-contract.ts'
import { mentionedIn } from './table-schema.ts'

/** How far a time may be ahead of the database's clock. Rows that would exceed this limit get equal times. */
export const leadUsMax = 100_000
/** Stands for the clock in the SQL of a default. */
export const clockPlaceholder = '\0'

/** The value of a column in a row to insert. The engine replaces it with the column's default at the time above. */
export class RisingTime {
  readonly default: TimeDefault
  readonly floorUs: number
  readonly offsetUs: number

  constructor(timeDefault: TimeDefault, floorUs: number, offsetUs: number) {
    this.default = timeDefault
    this.floorUs = floorUs
    this.offsetUs = offsetUs
  }

  /** Returns the SQL of the default, with `timeSql` in place of the clock. */
  sqlAt(timeSql: string): string {
    return `(${this.default.parts.join(timeSql)})`
  }

  /** Returns the floor as a timestamp in UTC, such as `2026-01-31 12:00:00.123456`. */
  get floorText(): string {
    const seconds = new Date(Math.floor(this.floorUs / 1_000)).toISOString().slice(0, 19).replace('T', ' ')
    return `${seconds}.${String(this.floorUs % 1_000_000).padStart(6, '0')}`
  }
}

/** Matches the readings of the clock that no engine replaces. Next to a replaced reading, they could make the value fall. */
const otherClock = /\b(?:(?:current_|local|utc_|cur)(?:date|time(?:stamp)?)\b|(?:now|sysdate|unix_timestamp)\(\))/i

/**
 * Returns the time default of a column as a list. `digits` is the number of fractional digits that the column keeps.
 * The list is empty if `sql` has no `clockPlaceholder` or also reads the clock in another way, or if the column is too
 * coarse to tell a batch's rows apart.
 */
export function timeDefaultOf(column: string, sql: string, digits: number, isGuarded = false): TimeDefault[] {
  const parts = sql.split(clockPlaceholder)
  if (parts.length === 1 || digits < 3 || otherClock.test(sql.replace(/'[^']*'/g, ''))) return []
  return [{ column, parts, stepUs: 10 ** (6 - digits), isGuarded }]
}

/** Matches a string or a cast to a timestamp. It also matches a quoted name, so that neither is found inside. */
const nameOrConstant = /("[^"]*"|`[^`]*`)|'[^']*'|::timestamp(\(\d\))? with(out)? time zone/g

/**
 * `checks` has the SQL of checks and generated columns. The definitions of indexes are ignored. A *running* clock, such
 * as `clock_timestamp()`, needs no room behind `now()` to rise, so a guarded table leaves it to the database.
 */
export function guardedByChecks(
  defaults: readonly TimeDefault[],
  checks: readonly string[],
  mayHaveTriggers: boolean,
  hasRunningClock: (column: string) => boolean = () => false,
): readonly TimeDefault[] {
  const expressions = checks.filter((sql) => !/^(CREATE|KEY) /.test(sql))
  // A backslash or a comment may hide the end of a string.
  const isChecked = mentionedIn(expressions.map((sql) => (/\\'|--|\/\*/.test(sql) ? sql : sql.replace(nameOrConstant, '$1 '))))
  if (!mayHaveTriggers && !defaults.some(({ column, isGuarded }) => isGuarded || isChecked(column))) return defaults
  return defaults.flatMap((each) => (hasRunningClock(each.column) ? [] : { ...each, isGuarded: true }))
}

/** The calls that keep every digit of a time. */
const exactCalls = /\b((cast|datetime|timestamp(tz)?|timezone|make_interval|addtime)\(|date_trunc\('micro)/gi

/** Returns true for a timestamp column whose default passes the time through no other calls. */
export const isPlainTimestamp = (type: string, sql: string): boolean =>
  /^(datetime|timestamp)/i.test(type) && !/\w\(|\bdate\b/i.test(sql.replace(exactCalls, ''))

/**
 * Returns the lowest precision that follows one of the words for a time, as in `timestamp(3)`. Anything but a plain
 * timestamp counts as milliseconds, because that step also serves a finer column.
 */
export function digitsIn(type: string, sql: string): number {
  const stated = [...`${type} ${sql}`.matchAll(/(?<![a-z])(?:date|local)?time(?:stamp)?(?:tz)?\((\d)\)/gi)]
  return Math.min(isPlainTimestamp(type, sql) ? 6 : 3, ...stated.map(([, digits]) => Number(digits)))
}

/** Returns the end of a select list that reads the clock, if one of the tables needs it. `clockIn` reads the result. */
export const clockColumn = (tables: readonly TableSchema[], currentSql: string, defaultSql = currentSql): string =>
  tables.some(({ timeDefaults = [] }) => timeDefaults.length > 0) ? `, ${currentSql} as current_us, ${defaultSql} as default_us` : ''

export const clockIn = (row: Row | undefined): Clock | undefined =>
  row?.['current_us'] === undefined ? undefined : { currentUs: Number(row['current_us']), defaultUs: Number(row['default_us']) }
