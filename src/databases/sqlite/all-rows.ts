/**
 * Reads all rows of a statement, and fails with SQLite's result code.
 *
 * The driver's `all` throws errors without a code. Their message does not replace the code: a trigger
 * may raise any message, and a virtual table reports an inconsistent index in the words of a damaged file.
 */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { errorMessage } from '../../std/thrown.ts'
import type { Row } from '../contract.ts'

export type Bound = string | number | bigint | null | Uint8Array

/**
 * A statement that has failed runs once more, by a method whose errors have a code. That is safe only inside
 * a transaction: the caller rolls back everything that a failed statement has written.
 */
export function allRows(database: DatabaseSyncInstance, statement: StatementSyncInstance, parameters: readonly Bound[]): Row[] {
  try {
    return statement.all(...parameters) as Row[]
  } catch (error) {
    if (!database.isTransaction || isTooLarge(error)) throw error
    try {
      inOneStep(database, statement).run(...parameters)
    } catch (coded) {
      if (errorMessage(coded) === errorMessage(error) || !database.isTransaction) throw coded
    }
    throw error
  }
}

/** Whether the driver has refused an integer beyond 2^53. */
export const isTooLarge = (error: unknown): boolean => errorMessage(error).includes('too large to be represented')

/** `run` stops at the first row. A write has made all its changes by then, but a read must be wrapped. */
function inOneStep(database: DatabaseSyncInstance, statement: StatementSyncInstance): StatementSyncInstance {
  try {
    return database.prepare(`with headrace_rows as materialized (${statement.sourceSQL}\n) select count(*) from headrace_rows`)
  } catch {
    // SQLite allows no write in this place.
    return statement
  }
}
