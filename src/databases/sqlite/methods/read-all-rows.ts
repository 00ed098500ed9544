/**
 * Reads all rows of a statement, and reports a failure with SQLite's result code.
 *
 * The driver's `all` method throws errors without a code. The error message is not a reliable substitute: a trigger can
 * raise any message, and a virtual table reports an inconsistent index with the same message as a corrupt file.
 */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import { corruptVirtualTable, malformedMessage } from '../../../connections/sqlite/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { Row, SqlValue } from '../../contract.ts'

export type BindValue = string | number | bigint | null | Uint8Array

/** Matches a semicolon that ends a statement. Quoted text and comments match too, to skip the semicolons inside them. */
export const semicolons = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*[\s\S]*?\*\/|;/g

/**
 * A failed statement is run again with a driver method whose errors have a SQLite result code. Repeating a write is
 * safe only inside a transaction, where the caller rolls back everything that a failed statement has written.
 *
 * The database file is treated as corrupt only if a result code says so. If the second run yields no code, the error
 * counts as a failure of this statement alone. Overlooking corruption in this way cannot cause a corrupt page to be
 * overwritten, because SQLite refuses all further writes in a transaction that has encountered such a page.
 *
 * Rows are read as objects, because arrays would save only 0.5 µs per row.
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

/**
 * Like `allRows`, but returns integers beyond 2^53 as bigint. The driver throws on such integers unless bigint mode is
 * on, so a read that encounters one is repeated in bigint mode. A statement that may change rows must not be repeated,
 * so it uses bigint mode from the start.
 */
export function exactRows(database: DatabaseSyncInstance, statement: StatementSyncInstance, parameters: readonly BindValue[]): Row[] {
  if (isRead(statement)) {
    try {
      return allRows(database, statement, parameters)
    } catch (error) {
      if (!isTooLarge(error)) throw error
    }
  }
  statement.setReadBigInts(true)
  try {
    const rows = allRows(database, statement, parameters) as Record<string | number, SqlValue>[]
    for (const row of rows)
      for (const column of Array.isArray(row) ? row.keys() : Object.keys(row)) row[column] = narrowInteger(row[column] as SqlValue)
    return rows
  } finally {
    statement.setReadBigInts(false)
  }
}

const isRead = (statement: StatementSyncInstance): boolean => /^\s*(select|values)\b/i.test(statement.sourceSQL)

export const isSafe = (value: bigint): boolean => value <= BigInt(Number.MAX_SAFE_INTEGER) && value >= BigInt(Number.MIN_SAFE_INTEGER)

export const narrowInteger = <Value>(value: Value): Value | number => (typeof value === 'bigint' && isSafe(value) ? Number(value) : value)

/** Returns true if the driver failed because a result contains an integer beyond 2^53. */
const isTooLarge = (error: unknown): boolean => errorMessage(error).includes('too large to be represented')

/**
 * Wraps a read in a statement that evaluates all of its rows in one step, because the driver's `run` stops at the first
 * row. Returns null if the statement cannot be wrapped, as is the case for a write. A write needs no wrapper, because
 * it makes all of its changes before it returns the first row.
 */
function wrapAsSingleStep(database: DatabaseSyncInstance, statement: StatementSyncInstance): StatementSyncInstance | null {
  const read = statement.sourceSQL.replace(semicolons, (found) => (found === ';' ? ' ' : found))
  try {
    // The line break and the empty comment terminate any SQL comment that is still open at the end of the wrapped statement.
    return database.prepare(`with headrace_rows as materialized (${read}\n/**/) select count(*) from headrace_rows`)
  } catch {
    return null
  }
}
