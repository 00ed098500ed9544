/** Runs an app's own statement, and reads its result by position, so that columns with the same name stay separate. */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import type { SqlValue } from '../../contract.ts'
import type { SqliteOrmResult } from '../../orm-contract.ts'
import { allRows, type BindValue, exactRows, narrowInteger } from './read-all-rows.ts'

type Columns = SqliteOrmResult['columns']

/** What is remembered about a statement, because asking the driver for its columns takes as long as running it. */
interface Description {
  readonly returnsRows: boolean
  /** The schema version after the statement's last run. */
  schemaVersion: unknown
  columns: Columns | null
}

const descriptions = new WeakMap<StatementSyncInstance, Description>()
const versionQueries = new WeakMap<DatabaseSyncInstance, StatementSyncInstance>()

function descriptionOf(statement: StatementSyncInstance): Description {
  const known = descriptions.get(statement)
  if (known !== undefined) return known
  const description = { returnsRows: statement.columns().length > 0, schemaVersion: null, columns: null }
  descriptions.set(statement, description)
  return description
}

/**
 * Returns the columns of a statement that has just run. After a schema change, SQLite compiles the statement again when
 * it runs. So the columns are remembered only if the schema has not changed since the previous run.
 */
function columnsOf(database: DatabaseSyncInstance, statement: StatementSyncInstance, description: Description): Columns {
  const versionQuery = versionQueries.get(database) ?? database.prepare('pragma schema_version')
  versionQueries.set(database, versionQuery)
  const schemaVersion: unknown = versionQuery.get()?.['schema_version']
  if (schemaVersion === description.schemaVersion) description.columns ??= statement.columns()
  else Object.assign(description, { schemaVersion, columns: null })
  return description.columns ?? statement.columns()
}

export function positionalResultOf(
  database: DatabaseSyncInstance,
  statement: StatementSyncInstance,
  parameters: readonly BindValue[],
  readBigInts: boolean,
): SqliteOrmResult {
  const description = descriptionOf(statement)
  if (!description.returnsRows) return runWrite(statement, parameters)
  statement.setReturnArrays(true)
  if (readBigInts) statement.setReadBigInts(true)
  try {
    const rows = (readBigInts ? allRows : exactRows)(database, statement, parameters) as unknown as SqlValue[][]
    return { columns: columnsOf(database, statement, description), rows, changes: 0, lastInsertRowid: 0 }
  } finally {
    statement.setReturnArrays(false)
    if (readBigInts) statement.setReadBigInts(false)
  }
}

/** Unlike the errors of the driver's `all`, those of `run` have a result code, even if they abort the transaction. */
function runWrite(statement: StatementSyncInstance, parameters: readonly BindValue[]): SqliteOrmResult {
  statement.setReadBigInts(true)
  try {
    const { changes, lastInsertRowid } = statement.run(...parameters)
    return { columns: [], rows: [], changes: Number(changes), lastInsertRowid: narrowInteger(lastInsertRowid) }
  } finally {
    statement.setReadBigInts(false)
  }
}
