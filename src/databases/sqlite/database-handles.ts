/**
 * Creates the database API that an app uses for a SQLite file. Input rows are converted to the engine's packed format.
 */
import type { Database, ReadDatabase, Row } from '../contract.ts'
import { databaseOf, readerOf } from '../sql/database-method-calls.ts'
import type { MethodCall as UnpackedCall } from '../sql/method-call.ts'
import { packRows } from './methods/flattened-row-values.ts'
import type { PackedCall } from './methods/database-methods.ts'

type RunCall = (call: PackedCall) => Promise<Row[] | number>

export function readHandle(run: RunCall): ReadDatabase {
  return readerOf(withPackedRows(run))
}

export function writeHandle(run: RunCall): Database {
  return databaseOf(withPackedRows(run))
}

export const withPackedRows =
  (run: RunCall) =>
  async (call: UnpackedCall): Promise<Row[] | number> =>
    await run('rows' in call ? { ...call, rows: packRows(call.rows) } : call)
