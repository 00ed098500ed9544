/** Runs an app's own statement, and reads its result by position, so that columns with the same name stay separate. */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import type { SqlValue } from '../../contract.ts'
import type { SqliteOrmResult } from '../../orm-contract.ts'
import { allRows, type BindValue, exactRows, isRead, narrowInteger } from './read-all-rows.ts'

export function positionalResultOf(
  database: DatabaseSyncInstance,
  statement: StatementSyncInstance,
  parameters: readonly BindValue[],
  readBigInts: boolean,
): SqliteOrmResult {
  if (!isRead(statement) && statement.columns().length === 0) return runWrite(statement, parameters)
  statement.setReturnArrays(true)
  if (readBigInts) statement.setReadBigInts(true)
  try {
    const rows = (readBigInts ? allRows : exactRows)(database, statement, parameters) as unknown as SqlValue[][]
    // Read the columns last. After a schema change, SQLite compiles the statement again when it runs.
    return { columns: statement.columns(), rows, changes: 0, lastInsertRowid: 0 }
  } finally {
    statement.setReturnArrays(false)
    if (readBigInts) statement.setReadBigInts(false)
  }
}

/** Uses the driver's `run`. Unlike the errors of `all`, its errors have a result code, even if the error aborts the transaction. */
function runWrite(statement: StatementSyncInstance, parameters: readonly BindValue[]): SqliteOrmResult {
  statement.setReadBigInts(true)
  try {
    const { changes, lastInsertRowid } = statement.run(...parameters)
    return { columns: [], rows: [], changes: Number(changes), lastInsertRowid: narrowInteger(lastInsertRowid) }
  } finally {
    statement.setReadBigInts(false)
  }
}
