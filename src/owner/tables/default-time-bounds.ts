/**
 * Gives a lower bound for the time that `default now()` stores in a new row. The time itself is unknown, but it is
 * certain to be later than an hour ago, which keeps a count of the last hour batched.
 */
import { isDate } from 'node:util/types'
import type { Row } from '../../databases/contract.ts'
import type { Condition, Selection } from '../../databases/selection-contract.ts'
import { type TimeDefault, unknown } from '../../databases/table-contract.ts'
import type { BoundTable } from './bound-table.ts'
import type { PredictedRow } from './bound-tables.ts'

/** Covers the lag of `insert-times.ts`, rounding, and a small step of the database's clock. */
const marginMs = 500

const earliestMsOf = ({ insertTimes: { clockUs } }: BoundTable): number => Math.floor(clockUs / 1_000) - marginMs

/** The bound of each predicted row whose unknown times all come from their defaults. */
const bounds = new WeakMap<PredictedRow, Date>()

/** `before` is null for a new row. */
export function recordDefaultTimes(table: BoundTable, row: PredictedRow, before: PredictedRow | null, written: Row): void {
  const { timeDefaults = [] } = table.schema
  if (timeDefaults.length === 0) return
  const isKept = ({ column }: TimeDefault): boolean => row[column] !== unknown || !Object.hasOwn(written, column)
  const bound = before === null ? new Date(earliestMsOf(table)) : bounds.get(before)
  if (bound !== undefined && timeDefaults.every(isKept)) bounds.set(row, bound)
}

/** Matches the parts of a default that stores the clock's time as it is. */
const plainClock = /^\(*(cast\()?\|(::timestamp(tz)?| as datetime)?(\(\d\))?\)*$/

/** Returns true if the column's default is the clock's time, and nothing else sets the column. */
const defaultsToNow = ({ schema, computed }: BoundTable, column: string): boolean =>
  schema.timeDefaults?.some((each) => each.column === column && plainClock.test(each.parts.join('|'))) === true &&
  isDate(schema.columns.get(column)?.type.store(new Date('2000-01-01'))) &&
  !computed.includes(column)

export const earliestDefaultOf = (table: BoundTable, row: PredictedRow, column: string): Date | undefined =>
  defaultsToNow(table, column) ? bounds.get(row) : undefined

/** Each segment ends with a reading of the clock. This takes another one, if the last is too old for one of the bounds. */
export async function readClockIfNeeded(table: BoundTable, selections: readonly Selection[]): Promise<void> {
  const isTooLate = ({ column, values: [bound] }: Condition): boolean =>
    isDate(bound) && bound.getTime() >= earliestMsOf(table) - marginMs && defaultsToNow(table, column)
  if (!table.isWritable || !selections.some(({ conditions }) => conditions.some(isTooLate))) return
  const clock = await table.catalog.verify(table.database, [table.schema])
  table.insertTimes.clockUs = clock?.defaultUs ?? 0
}
