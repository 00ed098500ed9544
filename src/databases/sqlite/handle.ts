/** A SQLite database as an app sees it. Rows are packed on their way in, and made plain objects on their way out. */
import type { Database, ReadDatabase, Row } from '../contract.ts'
import { databaseOf, readerOf, type Verb as UnpackedVerb } from '../sql/method-calls.ts'
import { type RowSet, rowSetOf, rowsIn } from './methods/packed-rows.ts'
import type { Verb } from './methods/methods.ts'

type Run = (verb: Verb) => Promise<RowSet | number>

export function readHandle(run: Run): ReadDatabase {
  return readerOf(packing(run))
}

export function writeHandle(run: Run): Database {
  return databaseOf(packing(run))
}

const packing =
  (run: Run) =>
  async (verb: UnpackedVerb): Promise<Row[] | number> => {
    const result = await run('rows' in verb ? { ...verb, rows: rowSetOf(verb.rows) } : verb)
    return typeof result === 'number' ? result : rowsIn(result)
  }
