/**
 * Reads all rows of a statement, and fails with SQLite's result code.
 *
 * The driver's `all` throws errors without a code. Their message does not replace the code: a trigger
 * may raise any message, and a virtual table reports an inconsistent index in the words of a damaged file.
 */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { corruptVirtualTable, malformedMessage } from '../../../connections/sqlite/errors.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import type { Row } from '../../contract.ts'

export type BindValue = string | number | bigint | null | Uint8Array

/** Matches a semicolon that ends a statement. It also matches quoted text and comments, so that semicolons inside them are skipped. */
export const semicolons = /'(?:[^']|'')*'|"(?:[^"]|"")*"|`(?:[^`]|``)*`|\[[^\]]*\]|--[^\n]*|\/\*[\s\S]*?\*\/|;/g

/**
 * A statement that has failed runs once more, by a method whose errors have a code. For a write, that is safe only
 * inside a transaction: the caller rolls back everything that a failed statement has written.
 *
 * Only a code counts as proof of a damaged file. If the second run gives none, the statement alone fails. Nothing is
 * written over a damaged page that way, because SQLite refuses all further writes of a transaction that has met one.
 */
export function allRows(database: DatabaseSyncInstance, statement: StatementSyncInstance, parameters: readonly BindValue[]): Row[] {
  try {
    return statement.all(...parameters) as Row[]
  } catch (error) {
    const mayRepeatWrite = database.isTransaction
    const isMalformed = errorMessage(error) === malformedMessage
    if (!(mayRepeatWrite || isMalformed) || isTooLarge(error)) throw error
    const retryStatement = wrapAsSingleStep(database, statement) ?? (mayRepeatWrite ? statement : null)
    try {
      retryStatement?.run(...parameters)
    } catch (codedError) {
      if (errorMessage(codedError) === errorMessage(error) || (mayRepeatWrite && !database.isTransaction)) throw codedError
    }
    throw isMalformed ? Object.assign(error as Error, { sqliteExtendedCode: corruptVirtualTable }) : error
  }
}

/** Whether the driver has refused an integer beyond 2^53. */
export const isTooLarge = (error: unknown): boolean => errorMessage(error).includes('too large to be represented')

/** `run` stops at the first row. A write has made all its changes by then, but a read must be wrapped. Null if that is impossible, as for a write. */
function wrapAsSingleStep(database: DatabaseSyncInstance, statement: StatementSyncInstance): StatementSyncInstance | null {
  const read = statement.sourceSQL.replace(semicolons, (found) => (found === ';' ? ' ' : found))
  try {
    // The line break and the empty comment end a comment that the read leaves open.
    return database.prepare(`with headrace_rows as materialized (${read}\n/**/) select count(*) from headrace_rows`)
  } catch {
    return null
  }
}
