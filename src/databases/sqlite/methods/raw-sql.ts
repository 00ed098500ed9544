/** Runs an app's own statement, and reads its result by position, so that columns with the same name stay separate. */
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import type { SqliteOrmResult } from '../../orm-contract.ts'
import { type BindValue, columnsOf, descriptionOf, narrowInteger, readArrays, readExactArrays } from './read-all-rows.ts'

export function positionalResultOf(
  database: DatabaseSync,
  statement: StatementSync,
  parameters: readonly BindValue[],
  readBigInts: boolean,
): SqliteOrmResult {
  if (!descriptionOf(statement).returnsRows) return runWrite(statement, parameters)
  const rows = readBigInts ? readArrays(statement, parameters, true) : readExactArrays(statement, parameters)
  return { columns: columnsOf(database, statement), rows, changes: 0, lastInsertRowid: 0 }
}

function runWrite(statement: StatementSync, parameters: readonly BindValue[]): SqliteOrmResult {
  statement.setReadBigInts(true)
  const { changes, lastInsertRowid } = statement.run(...parameters)
  return { columns: [], rows: [], changes: Number(changes), lastInsertRowid: narrowInteger(lastInsertRowid) }
}
