/** Makes and upgrades the tables, on a connection of its own with an account that may. */
import type { Connection, Pool } from 'mysql2/promise'
import { HeadraceError } from '../../std/errors.ts'
import type { Lifetime } from '../../std/lifetime.ts'
import { within } from '../../std/within.ts'
import { inUtf8mb4 } from '../../connections/mysql/sessions.ts'
import { coreOf, cutOff, type MysqlDriver } from '../../connections/mysql/driver.ts'
import { type ErrorContext, mysqlError } from '../../connections/mysql/errors.ts'
import { connectBeside } from '../../connections/mysql/pool.ts'
import { migrationMsMax, whenUnlocked } from '../sql/migration.ts'
import { withSchema } from '../sql/own-tables.ts'
import { currentLayout, layoutColumn, layoutOf } from './layout.ts'
import { ownTables } from './tables.ts'
import { mysqlScript, takeMysqlSteps } from '../../connections/mysql/steps.ts'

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
  return withSchema(mysqlScript(ownTables), schema)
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
  const ask = async (text: string) => (await connection.query(text))[0] as Record<string, unknown>[]
  // A COMMIT that began the next transaction would leave the rows of the schema uncommitted.
  await ask(`set session lock_wait_timeout = ${schemaWaitS}, session completion_type = 0, ${inUtf8mb4}`)
  // Step 1 would add a table that the first layout does not use.
  const isCurrent = layoutOf((await ask(`select ${layoutColumn}`))[0]) === currentLayout
  await takeMysqlSteps(ask, isCurrent ? ownTables : { ...ownTables, steps: ownTables.steps.slice(1) }, database, schemaWaitS)
  if (schema !== null) await ask(withSchema('', schema))
}
