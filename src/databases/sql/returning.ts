/**
 * What `returning` hands back. An engine answers each row that it has written once, in
 * any order, and names the given rows that it belongs to. Nothing is matched by its position.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'

/** The column that names the given rows: their places from 1, with commas between them. */
export const placesColumn = 'headrace_places'

/** One for each of `count` given rows, in their order; null for a row without an answer. */
export function inGivenOrder(answered: readonly Row[], count: number, table: string): (Row | null)[] {
  const rows = new Array<Row | null>(count).fill(null)
  for (const { [placesColumn]: places, ...row } of answered) {
    for (const place of String(places).split(',')) {
      if (rows[Number(place) - 1] !== null) throw new HeadraceError('internal', `Row ${place} for '${table}' was returned twice.`)
      rows[Number(place) - 1] = { ...row }
    }
  }
  return rows
}

/** For an engine to call where a failure fails its branch. Throws 'sql-failed'. */
export function mustAnswerAll(answered: readonly Row[], places: readonly number[], table: string): void {
  const found = new Set(answered.flatMap((row) => String(row[placesColumn]).split(',').map(Number)))
  const lacking = places.find((place) => !found.has(place))
  if (lacking !== undefined) throw notReturned(lacking, table)
}

export const placesOf = (rows: readonly Row[]): number[] => rows.map((_, at) => at + 1)

export const notReturned = (place: number, table: string): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    `Row ${place} for '${table}' cannot be returned: a trigger has dropped it or changed its key, or a column has truncated its key. Give the key as it is stored, or leave 'returning' out.`,
  )
