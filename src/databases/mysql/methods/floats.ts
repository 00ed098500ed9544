/**
 * Of a FLOAT the server prints six digits, and 1234567.5 would be read as 1234570.
 * The verbs select such a column as a double. A statement of the app cannot be
 * rewritten, so it is read once more, as a prepared statement.
 */
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import { rowsOf, shortFloatsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row, SqlValue } from '../../contract.ts'

/** How far six digits can be from their number, as a part of it. */
const printedErrorMax = 5.1e-6

export const hasLossyFloats = (rows: Row[]): boolean => shortFloatsOf(rows).some((name) => rows.some((row) => Boolean(row[name])))

/** Takes nothing but digits from the second read: a value that has changed since stays as it was printed. */
export async function restoreFloatPrecision(rows: Row[], connection: Connection, text: string, options: RunOptions): Promise<void> {
  let rereadRows: Row[]
  try {
    rereadRows = rowsOf((await connection.run(text, { ...options, prepared: true }))[0])
  } catch (error) {
    // A server may prepare no statements, or not this one.
    if (HeadraceError.is(error) && error.code === 'sql-failed') return
    throw error
  }
  if (rereadRows.length !== rows.length) return
  for (const name of shortFloatsOf(rows)) {
    for (const [index, row] of (rows as Record<string, SqlValue>[]).entries()) {
      const [printed, stored] = [row[name], rereadRows[index]?.[name]]
      if (typeof printed === 'number' && typeof stored === 'number' && Math.abs(stored - printed) <= Math.abs(printed) * printedErrorMax)
        row[name] = shortestFloat(stored)
    }
  }
}

/** The number with the fewest digits that is the same FLOAT: 0.1, and not 0.10000000149011612. */
export function shortestFloat(value: number): number {
  for (let digits = 6; digits <= 9; digits++) {
    const short = Number(value.toPrecision(digits))
    if (Math.fround(short) === value) return short
  }
  return value
}
