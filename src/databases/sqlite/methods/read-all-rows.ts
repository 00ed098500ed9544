/**
 * Reads all rows of a statement. Rows are read as arrays, which the driver builds in half the time of its objects.
 * Those objects would also have to be copied, because they have no prototype.
 */
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import { fieldOf } from '../../../std/errors/thrown-values.ts'
import type { Row, SqlValue } from '../../contract.ts'
import type { SqliteOrmResult } from '../../orm-contract.ts'
import { rowOf } from './flattened-row-values.ts'

export type BindValue = string | number | bigint | null | Uint8Array

type Columns = SqliteOrmResult['columns']

/** What is remembered about a statement, because asking the driver for its columns takes longer than running it. */
interface Description {
  readonly returnsRows: boolean
  readonly isRead: boolean
  /** The schema version after the statement's last run. */
  schemaVersion: unknown
  columns: Columns | null
}

const descriptions = new WeakMap<StatementSync, Description>()
const versionQueries = new WeakMap<DatabaseSync, StatementSync>()

export const descriptionOf = (statement: StatementSync): Description => descriptions.getOrInsertComputed(statement, describe)

function describe(statement: StatementSync): Description {
  return {
    returnsRows: statement.columns().length > 0,
    isRead: /^\s*(select|values)\b/i.test(statement.sourceSQL),
    schemaVersion: null,
    columns: null,
  }
}

/**
 * Returns the columns of a statement that has just run. After a schema change, SQLite compiles the statement again when
 * it runs. So the columns are remembered only if the schema has not changed since the previous run.
 */
export function columnsOf(database: DatabaseSync, statement: StatementSync): Columns {
  const description = descriptionOf(statement)
  const versionQuery = versionQueries.getOrInsertComputed(database, () => database.prepare('pragma schema_version'))
  const schemaVersion = versionQuery.get()?.['schema_version']
  const isUnchanged = schemaVersion === description.schemaVersion
  if (isUnchanged && description.columns !== null) return description.columns
  const columns = statement.columns()
  // The version does not cover the schemas of attached files.
  const isInMainFile = columns.every((column) => column.database === 'main' || column.database === null)
  description.schemaVersion = schemaVersion
  description.columns = isUnchanged && isInMainFile ? columns : null
  return columns
}

export const columnNamesOf = (database: DatabaseSync, statement: StatementSync): string[] =>
  columnsOf(database, statement).map(({ name }) => name)

export function readArrays(statement: StatementSync, parameters: readonly BindValue[], readBigInts: boolean): SqlValue[][] {
  statement.setReturnArrays(true)
  statement.setReadBigInts(readBigInts)
  return statement.all(...parameters) as unknown as SqlValue[][]
}

/**
 * Returns integers as numbers, and those beyond 2^53 as bigint. The driver throws on such integers unless bigint mode is
 * on, so a read that encounters one is repeated in bigint mode. A statement that may change rows must not be repeated,
 * so it uses bigint mode from the start.
 */
export function readExactArrays(statement: StatementSync, parameters: readonly BindValue[]): SqlValue[][] {
  if (descriptionOf(statement).isRead) {
    try {
      return readArrays(statement, parameters, false)
    } catch (error) {
      if (fieldOf(error, 'code') !== 'ERR_OUT_OF_RANGE') throw error
    }
  }
  return readArrays(statement, parameters, true).map((row) => row.map(narrowInteger))
}

export function readRows(database: DatabaseSync, statement: StatementSync, parameters: readonly BindValue[]): Row[] {
  const rows = readExactArrays(statement, parameters)
  if (rows.length === 0) return []
  const names = columnNamesOf(database, statement)
  return rows.map((row) => rowOf(names, row))
}

export const isSafe = (value: bigint): boolean => value <= BigInt(Number.MAX_SAFE_INTEGER) && value >= BigInt(Number.MIN_SAFE_INTEGER)

export const narrowInteger = <Value>(value: Value): Value | number => (typeof value === 'bigint' && isSafe(value) ? Number(value) : value)
