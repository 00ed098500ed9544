/**
 * What `returning` hands back. An engine answers each row that it has written once, in
 * any order, and names the given rows that it belongs to. Nothing is matched by its position.
 */
import { HeadraceError } from '../../std/errors.ts'
import type { Row } from '../contract.ts'

/** The column that names the given rows: their places from 1, with commas between them. */
export const placesColumn = 'headrace_places'

/** One for each of `count` given rows, in their order; null for a row that `mayLack` an answer. Throws 'sql-failed'. */
export function inGivenOrder(answered: readonly Row[], count: number, table: string, mayLack: boolean): (Row | null)[] {
  const rows = new Array<Row | null>(count).fill(null)
  for (const { [placesColumn]: places, ...row } of answered) {
    for (const place of String(places).split(',')) {
      if (rows[Number(place) - 1] !== null) throw new HeadraceError('internal', `Row ${place} for '${table}' was answered twice.`)
      rows[Number(place) - 1] = { ...row }
    }
  }
  const lacking = rows.indexOf(null)
  if (lacking >= 0 && !mayLack) throw notReturned(lacking + 1, table)
  return rows
}

export const notReturned = (place: number, table: string): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `Row ${place} for '${table}' cannot be returned: a trigger has dropped it or changed its key, or a column has rounded its key. Give the key as it is stored, or leave 'returning' out.`,
  )
