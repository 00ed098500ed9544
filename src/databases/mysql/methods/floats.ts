/**
 * Reads FLOAT values with full precision. The server prints a FLOAT with six digits, so 1234567.5 would be read as
 * 1234570. The database methods avoid this by selecting such a column as a double. The app's own SQL cannot be
 * rewritten, so it is run a second time as a prepared statement.
 */
import type { Connection, RunOptions } from '../../../connections/mysql/connection.ts'
import { execute, rowsOf, shortFloatsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row, SqlValue } from '../../contract.ts'
import type { TableMetadata } from '../catalog/table-metadata-cache.ts'
import { shortestFloat } from '../../sql/value-types.ts'
import { isLossyFloat } from './columns.ts'
import { variablesOf } from './session-variables.ts'

/** The largest relative error of a number that is rounded to six significant digits. */
const printedErrorMax = 5.1e-6

export const hasLossyFloats = (rows: Row[]): boolean => shortFloatsOf(rows).some((name) => rows.some((row) => Boolean(row[name])))

/**
 * Runs the query again as a prepared statement, and copies the precise FLOAT values into `rows`. A value that has
 * changed between the two reads keeps its first, rounded value. The second run is rolled back, because a view's
 * function may write. No rollback restores a user variable, so this throws if the second run changes one.
 */
export async function restoreFloatPrecision(rows: Row[], connection: Connection, text: string, options: RunOptions): Promise<void> {
  const needsSavepoint = !connection.state.readOnly
  if (needsSavepoint) await connection.run('savepoint headrace_reread', options)
  const variables = await variablesOf(connection).readAssigned(connection, options)
  let rereadRows: Row[] = []
  try {
    rereadRows = rowsOf((await connection.run(text, { ...options, send: execute }))[0])
  } catch (error) {
    // The server may not support prepared statements, or may be unable to prepare this statement.
    if (!HeadraceError.is(error) || error.code !== 'sql-failed') throw error
  }
  if (needsSavepoint) await connection.run('rollback to savepoint headrace_reread', options)
  if (variables !== (await variablesOf(connection).readAssigned(connection, options)))
    throw new HeadraceError(
      'statement-refused',
      'A read that changes a user variable cannot be repeated to get all digits of a FLOAT. Select the column as in weight + 0e0.',
    )
  if (rereadRows.length !== rows.length) return
  for (const name of shortFloatsOf(rows)) {
    for (const [index, row] of (rows as Record<string, SqlValue>[]).entries()) {
      const [printed, stored] = [row[name], rereadRows[index]?.[name]]
      if (typeof printed === 'number' && typeof stored === 'number' && Math.abs(stored - printed) <= Math.abs(printed) * printedErrorMax)
        row[name] = shortestFloat(stored)
    }
  }
}

/** Returns the requested columns that must be selected as doubles. */
export function lossyFloatsOf({ columns, floatColumns }: TableMetadata, wanted: readonly string[] | undefined): readonly string[] {
  return wanted === undefined ? floatColumns : wanted.filter((name) => isLossyFloat(columns.get(name.toLowerCase())))
}
