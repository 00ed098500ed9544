/**
 * What `returning` hands back. An engine answers each row that it has written once, in
 * any order, and names the given rows that it belongs to. Nothing is matched by its position.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'

/** The column that names the given rows: their places from 1, with commas between them. */
export const positionsColumn = 'headrace_places'

/** One for each of `count` given rows, in their order; null for a row without an answer. */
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

/** For an engine to call where a failure fails its branch. Throws 'sql-failed'. */
export function assertAllReturned(returnedRows: readonly Row[], positions: readonly number[], table: string): void {
  const found = new Set(returnedRows.flatMap((row) => String(row[positionsColumn]).split(',').map(Number)))
  const missing = positions.find((position) => !found.has(position))
  if (missing !== undefined) throw notReturnedError(missing, table)
}

export const positionsOf = (rows: readonly Row[]): number[] => rows.map((_, at) => at + 1)

export const notReturnedError = (position: number, table: string): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `Row ${position} for '${table}' cannot be returned: a trigger has dropped it or changed its key, or a column has truncated its key. Give the key as it is stored, or leave 'returning' out.`,
  )
