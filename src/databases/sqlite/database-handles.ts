/**
 * Creates the database API that an app uses for a SQLite file. Input rows are converted to the engine's packed format,
 * and result rows are converted back to plain objects.
 */
import type { Database, ReadDatabase, Row } from '../contract.ts'
import { databaseOf, readerOf } from '../sql/database-method-calls.ts'
import type { MethodCall as UnpackedCall } from '../sql/method-call.ts'
import { type PackedRows, packRows, unpackRows } from './methods/flattened-row-values.ts'
import type { PackedCall } from './methods/database-methods.ts'

type RunCall = (call: PackedCall) => Promise<PackedRows | number>

export function readHandle(run: RunCall): ReadDatabase {
  return readerOf(withPackedRows(run))
}

export function writeHandle(run: RunCall): Database {
  return databaseOf(withPackedRows(run))
}

export const withPackedRows =
  (run: RunCall) =>
  async (call: UnpackedCall): Promise<Row[] | number> => {
    const result = await run('rows' in call ? { ...call, rows: packRows(call.rows) } : call)
    return typeof result === 'number' ? result : unpackRows(result)
  }
