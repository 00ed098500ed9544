/**
 * Creates, upgrades and moves Headrace's tables. The work runs on a dedicated connection, whose account must have the
 * necessary privileges.
 */
import type { Connection, Pool } from 'mysql2/promise'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import { inUtf8mb4 } from '../../../connections/mysql/sessions.ts'
import { coreOf, destroyConnection, type MysqlDriver } from '../../../connections/mysql/driver.ts'
import { type ErrorContext, mysqlError } from '../../../connections/mysql/errors.ts'
import { refuseLookalike } from '../../../connections/mysql/lookalikes.ts'
import { connectOutsidePool } from '../../../connections/mysql/pool.ts'
import { migrationMsMax, retryWhileLocked } from '../../sql/migration-lock-retry.ts'
import { withAppSchema } from '../../sql/system-tables.ts'
import { layoutColumn, layoutOf, layoutsIn } from './table-name-layouts.ts'
import { createDatabaseIfMissing, moveTables, runDynamicSql } from './move.ts'
import { type QueryFunction, findTableLocations, isMisplacedSql, locationError, quoted } from './location.ts'
import { createMetaWithNoteSql, systemTablesIn } from './tables.ts'
import { lockMysqlSteps, mysqlScript, dynamicSql, runMysqlSteps } from '../../../connections/mysql/migration-steps.ts'

/** The shortest wait for a table lock that MySQL supports. */
const schemaWaitS = 1
/** How long a migration is retried while a table is locked. */
const maxElapsedMs = 60_000

export interface MigrateOptions {
  readonly driver: MysqlDriver
  readonly branches: { readonly pool: Pool }
  readonly schema: string | null
  readonly headraceSchema: string | null
  readonly connectTimeoutMs: number
}

/** An SQL script cannot raise an error directly, so this selects a nonexistent column whose name is the message. */
const failingStatement = "'select `The tables of Headrace are elsewhere, or of another database: see headrace migrate --check`'"

export function migrationText({ schema, headraceSchema: systemDatabase }: MigrateOptions): string {
  const guard = dynamicSql(`if(${isMisplacedSql(systemDatabase)},\n  ${failingStatement}, 'do 0')`)
  const createDatabaseSql =
    systemDatabase === null
      ? ''
      : `create database if not exists ${quoted(systemDatabase)};${dynamicSql(createMetaWithNoteSql(systemDatabase))}`
  return withAppSchema(`${guard.trimStart()}${createDatabaseSql}\n${mysqlScript(systemTablesIn(systemDatabase))}`, schema)
}

export const migrateDatabase = (options: MigrateOptions, context: ErrorContext, lifetime: Lifetime): Promise<void> =>
  inMigrationSession(options, context, lifetime, (query) => applyMigration(query, context.name, options))

/** Returns messages that describe what was done. */
export async function moveDatabase(options: MigrateOptions, context: ErrorContext, lifetime: Lifetime, to: string): Promise<string[]> {
  const messages: string[] = []
  await inMigrationSession(options, context, lifetime, async (query) => {
    // MariaDB also applies the row lock timeout when a statement is blocked by a prepared branch whose session has disconnected.
    await query(`set session innodb_lock_wait_timeout = ${schemaWaitS}`)
    messages.push(...(await moveTables(query, context.name, options.headraceSchema, to)))
  })
  return messages
}

/** Holds the migration lock during `work`, and retries while another session has locked a table. */
function inMigrationSession(
  options: MigrateOptions,
  context: ErrorContext,
  lifetime: Lifetime,
  work: (query: QueryFunction) => Promise<void>,
): Promise<void> {
  const database = `MySQL '${context.name}'`
  const close = (connection: Connection): void => destroyConnection(coreOf(connection))
  const throwTimeout = (): never => {
    throw new HeadraceError('engine-timeout', `${database} at ${context.address} did not finish the migration within ${migrationMsMax} ms.`)
  }
  const run = async (connection: Connection): Promise<void> => {
    const query: QueryFunction = async (text) => (await connection.query(text))[0] as Record<string, unknown>[]
    // A COMMIT that chains a new transaction (`completion_type`) would leave the rows of the user's `schema` uncommitted.
    await query(`set session lock_wait_timeout = ${schemaWaitS}, session completion_type = 0, ${inUtf8mb4}`)
    await lockMysqlSteps(query, database, schemaWaitS)
    await work(query)
  }
  const migrate = async (): Promise<void> => {
    lifetime.throwIfClosed()
    let connection: Connection | null = null
    try {
      connection = await lifetime.untilClosed(connectOutsidePool(options.driver, options.branches.pool, options.connectTimeoutMs), close)
      connection.on('error', () => undefined)
      refuseLookalike(coreOf(connection), context)
      await withTimeout(lifetime.untilClosed(run(connection)), migrationMsMax, throwTimeout)
    } catch (error) {
      throw mysqlError(error, context)
    } finally {
      if (connection !== null) close(connection)
    }
  }
  return retryWhileLocked(migrate, { database, lifetime, lockWaitMs: schemaWaitS * 1_000, maxElapsedMs })
}

async function applyMigration(
  query: QueryFunction,
  name: string,
  { schema, headraceSchema: systemDatabase }: MigrateOptions,
): Promise<void> {
  const checkLocation = async (): Promise<boolean> => {
    const locations = await findTableLocations(query, systemDatabase)
    const refusal = locationError(name, locations)
    if (refusal !== null) throw refusal
    return locations.servedDatabase !== null
  }
  if (!(await checkLocation()) && systemDatabase !== null) {
    await createDatabaseIfMissing(query, name, systemDatabase)
    await runDynamicSql(query, createMetaWithNoteSql(systemDatabase))
    // Check again, because a concurrent migration of another user database may have claimed the same location.
    await checkLocation()
  }
  const layouts = layoutsIn(systemDatabase)
  const tables = systemTablesIn(systemDatabase)
  // Skip migration step 1 if the database has the older layout, because the step would add a table that this layout does not use.
  const isCurrent = layoutOf((await query(`select ${layoutColumn(systemDatabase)}`))[0], layouts) === layouts.current
  await runMysqlSteps(query, isCurrent ? tables : { ...tables, steps: tables.steps.slice(1) }, `MySQL '${name}'`, schemaWaitS)
  if (schema !== null) await query(withAppSchema('', schema))
}
