/**
 * Matches the rows that the `returning` option produces to the input rows. An engine returns each written row once, in
 * any order, and labels it with the positions of the input rows that it belongs to. The order of the returned rows is
 * never relied on.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'

/**
 * This result column lists the 1-based positions of a row's input rows, separated by commas. Its name needs no quotes,
 * and is not that of any ordinary column.
 */
export const positionsColumn = 'headrace_places_7c1e9b'

/** An entry is null if the engine returned no row for that input row. */
export function inInputOrder(returnedRows: readonly Row[], count: number, table: string): (Row | null)[] {
  const rows = new Array<Row | null>(count).fill(null)
  for (const { [positionsColumn]: positions, ...row } of returnedRows) {
    for (const position of String(positions).split(',')) {
      if (rows[Number(position) - 1] !== null) throw new HeadraceError('internal', `Row ${position} for '${table}' was returned twice.`)
      rows[Number(position) - 1] = { ...row }
    }
  }
  return rows
}

/** Throws 'sql-failed' if one of the `positions` has no row. Call this where an error also fails the transaction. */
export function assertAllReturned(returnedRows: readonly Row[], positions: readonly number[], table: string): void {
  const found = new Set(returnedRows.flatMap((row) => String(row[positionsColumn]).split(',').map(Number)))
  const missing = positions.find((position) => !found.has(position))
  if (missing !== undefined) throw notReturnedError(missing, table)
}

export const positionsOf = (rows: readonly Row[]): number[] => rows.map((_, at) => at + 1)

export const notReturnedError = (position: number, table: string): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `Row ${position} for '${table}' cannot be returned: a trigger has dropped it or changed its key, an ON CONFLICT IGNORE of the table has skipped it, or a column has truncated its key. Give the key as it is stored, or leave 'returning' out.`,
  )
