/** Makes and upgrades the tables, on a connection of its own with an account that may. */
import type { Connection, Pool } from 'mysql2/promise'
import { HeadraceError } from '../../std/errors.ts'
import type { Lifetime } from '../../std/lifetime.ts'
import { within } from '../../std/within.ts'
import { coreOf, cutOff, type MysqlDriver } from '../../connections/mysql-driver.ts'
import { type ErrorContext, errno, type MysqlClientError, mysqlError } from '../../connections/mysql-errors.ts'
import { connectBeside } from '../../connections/mysql-pool.ts'
import { migrationMsMax, whenUnlocked } from '../sql/migration.ts'
import { tablesOutdated, tablesVersion, withSchema } from '../sql/own-tables.ts'
import { currentLayout, type Layout, layoutColumn, layoutOf } from './layout.ts'
import { tablesSql } from './own-tables.ts'

/** How long one try waits for a table, in seconds: the shortest wait that MySQL has. */
const schemaWaitS = 1
/** How long it is tried while a table is in use, in milliseconds. */
const patienceMs = 60_000

export interface MigrateOptions {
  readonly driver: MysqlDriver
  readonly branches: { readonly pool: Pool }
  readonly schema: string | null
  readonly connectTimeoutMs: number
}

export function migrationText(schema: string | null): string {
  return withSchema(tablesSql, schema)
}

export function migrateDatabase(options: MigrateOptions, context: ErrorContext, life: Lifetime): Promise<void> {
  const database = `MySQL '${context.name}'`
  const close = (connection: Connection): void => cutOff(coreOf(connection))
  const refuse = (): never => {
    throw new HeadraceError('engine-timeout', `${database} at ${context.address} did not end the migration within ${migrationMsMax} ms.`)
  }
  const migrate = async (): Promise<void> => {
    life.check()
    let connection: Connection | null = null
    try {
      connection = await life.during(connectBeside(options.driver, options.branches.pool, options.connectTimeoutMs), close)
      connection.on('error', () => undefined)
      await within(life.during(changeTables(connection, database, options.schema)), migrationMsMax, refuse)
    } catch (error) {
      throw mysqlError(error, context)
    } finally {
      if (connection !== null) close(connection)
    }
  }
  return whenUnlocked(migrate, { database, life, lockWaitMs: schemaWaitS * 1_000, patienceMs })
}

async function changeTables(connection: Connection, database: string, schema: string | null): Promise<void> {
  await connection.query(`set session lock_wait_timeout = ${schemaWaitS}`)
  const [rows] = await connection.query(`select ${layoutColumn}`)
  const layout = layoutOf((rows as Record<string, unknown>[])[0])
  const version = await versionOf(connection, layout)
  if (version !== null && version > tablesVersion) throw tablesOutdated(database, version)
  if (layout === currentLayout) await connection.query(migrationText(schema))
  else if (schema !== null) await connection.query(withSchema('', schema))
}

async function versionOf(connection: Connection, layout: Layout): Promise<number | null> {
  try {
    const [rows] = await connection.query(`select value from headrace_meta where name = '${layout.version}'`)
    const [row] = rows as { value: number }[]
    return row === undefined ? null : Number(row.value)
  } catch (error) {
    if ((error as MysqlClientError).errno === errno.noSuchTable) return null
    throw error
  }
}
