/**
 * Gives a lower bound for the time that `default now()` stores in a new row. The time itself is unknown, but it is
 * certain to be later than an hour ago, which keeps a count of the last hour batched.
 */
import type { Row } from '../../databases/contract.ts'
import type { Selection } from '../../databases/selection-contract.ts'
import { type TimeDefault, unknown } from '../../databases/table-contract.ts'
import { isDate } from '../../std/date.ts'
import type { BoundTable } from './bound-table.ts'
import type { PredictedRow } from './declared-table-registry.ts'

/** Covers the lag of `insert-times.ts`, rounding, and a small step of the database's clock. */
const marginMs = 2_000

/** The predicted rows whose unknown times all come from their defaults. */
const rowsWithDefaults = new WeakSet<PredictedRow>()

/** `before` is null for a new row. */
export function recordDefaultTimes({ schema }: BoundTable, row: PredictedRow, before: PredictedRow | null, written: Row): void {
  const isKept = ({ column }: TimeDefault): boolean => row[column] !== unknown || !Object.hasOwn(written, column)
  if ((before === null || rowsWithDefaults.has(before)) && schema.timeDefaults?.every(isKept) === true) rowsWithDefaults.add(row)
}

/** Matches the parts of a default that stores the clock's time as it is. */
const plainClock = /^\(*(cast\()?\|(::timestamp(tz)?| as datetime)?(\(\d\))?\)*$/

/** Returns true if the column's default is the clock's time, and nothing else sets the column. */
const defaultsToNow = ({ schema, computed }: BoundTable, column: string): boolean =>
  schema.timeDefaults?.some((each) => each.column === column && plainClock.test(each.parts.join('|'))) === true &&
  isDate(schema.columns.get(column)?.type.store(new Date(marginMs))) &&
  !computed.includes(column)

export function earliestDefaultOf(table: BoundTable, row: PredictedRow, column: string): Date | undefined {
  const { clockUs } = table.insertTimes
  if (clockUs === null || !rowsWithDefaults.has(row) || !defaultsToNow(table, column)) return undefined
  return new Date(Math.floor(clockUs / 1_000) - marginMs)
}

/** Each segment ends with a reading of the clock. So only an owner's first segment on a table needs this one. */
export function readClockIfNeeded(table: BoundTable, selections: readonly Selection[]): Promise<void> | null {
  const { insertTimes, isWritable, catalog, database, schema } = table
  if (insertTimes.clockUs !== null || !isWritable) return null
  if (!selections.some(({ conditions }) => conditions.some(({ column }) => defaultsToNow(table, column)))) return null
  return catalog.verify(database, [schema]).then((clock) => void (insertTimes.clockUs = clock?.defaultUs ?? null))
}
