/**
 * Supplies a *stand-in* for each value of a predicted row that only the database knows. A handler that reads such a
 * column gets the stand-in, and its run is discarded. Throwing instead could end the process, because the code that
 * reads the column may not be awaited yet.
 *
 * A stand-in has the column's JavaScript type and resembles its value, so that the handler sees only an outdated row.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import { type ColumnSchema, unknown } from '../../databases/table-contract.ts'
import type { PredictedRow } from './bound-tables.ts'

const standIns = new WeakMap<PredictedRow, Partial<Row>>()
const samples = [1, new Date('2000-01-01'), false, '00000000-0000-0000-0000-000000000000', '{}'] as const

/** Returns the stand-ins of a row by column, or undefined if all of its values are known. A column may lack a stand-in. */
export const standInsOf = (row: PredictedRow): Partial<Row> | undefined => standIns.get(row)

/** Chooses the stand-ins of the row that results from writing `values` to `before`. */
export function recordStandIns(columns: Iterable<ColumnSchema>, row: PredictedRow, before: PredictedRow | null, values: Row): void {
  const chosen: Record<string, SqlValue | undefined> = {}
  for (const { name, type } of columns) {
    if (row[name] !== unknown) continue
    const previous = before?.[name] === unknown ? standIns.get(before)?.[name] : before?.[name]
    const similar = previous ?? samples.map((each) => type.store(each)).find((each): each is NonNullable<SqlValue> => each !== unknown)
    const written = values[name]
    chosen[name] = typeof written === 'string' && typeof (similar ?? written) === 'string' ? written : similar
  }
  standIns.set(row, chosen)
}
