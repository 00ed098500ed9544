/** Makes, upgrades and moves the tables, on a connection of its own with an account that may. */
import type { Connection, Pool } from 'mysql2/promise'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Lifetime } from '../../../std/async/lifetime.ts'
import { within } from '../../../std/async/timeout.ts'
import { inUtf8mb4 } from '../../../connections/mysql/sessions.ts'
import { coreOf, cutOff, type MysqlDriver } from '../../../connections/mysql/driver.ts'
import { type ErrorContext, mysqlError } from '../../../connections/mysql/errors.ts'
import { connectBeside } from '../../../connections/mysql/pool.ts'
import { migrationMsMax, whenUnlocked } from '../../sql/migration-lock-retry.ts'
import { withSchema } from '../../sql/system-tables.ts'
import { layoutColumn, layoutOf, layoutsIn } from './layout.ts'
import { makeDatabase, moveTables, runText } from './move.ts'
import { type Ask, findSets, isMisplaced, placeRefusal, quoted } from './location.ts'
import { notedMeta, ownTablesIn } from './tables.ts'
import { lockMysqlSteps, mysqlScript, scriptedText, takeMysqlSteps } from '../../../connections/mysql/migration-steps.ts'

/** How long one try waits for a table, in seconds: the shortest wait that MySQL has. */
const schemaWaitS = 1
/** How long it is tried while a table is in use, in milliseconds. */
const patienceMs = 60_000

export interface MigrateOptions {
  readonly driver: MysqlDriver
  readonly branches: { readonly pool: Pool }
  readonly schema: string | null
  readonly headraceSchema: string | null
  readonly connectTimeoutMs: number
}

/** A script cannot raise an error, so it fails by a column whose name tells why. */
const refusing = "'select `The tables of Headrace are elsewhere, or of another database: see headrace migrate --check`'"

export function migrationText({ schema, headraceSchema: place }: MigrateOptions): string {
  const guard = scriptedText(`if(${isMisplaced(place)},\n  ${refusing}, 'do 0')`)
  const made = place === null ? '' : `create database if not exists ${quoted(place)};${scriptedText(notedMeta(place))}`
  return withSchema(`${guard.trimStart()}${made}\n${mysqlScript(ownTablesIn(place))}`, schema)
}

export const migrateDatabase = (options: MigrateOptions, context: ErrorContext, life: Lifetime): Promise<void> =>
  inSession(options, context, life, (ask) => changeTables(ask, context.name, options))

/** Gives what was done, in sentences. */
export async function moveDatabase(options: MigrateOptions, context: ErrorContext, life: Lifetime, to: string): Promise<string[]> {
  const done: string[] = []
  await inSession(options, context, life, async (ask) => {
    // MariaDB waits for a prepared branch without a session as for a row.
    await ask(`set session innodb_lock_wait_timeout = ${schemaWaitS}`)
    done.push(...(await moveTables(ask, context.name, options.headraceSchema, to)))
  })
  return done
}

/** Under the lock of migrations, and again while a table is in use. */
function inSession(options: MigrateOptions, context: ErrorContext, life: Lifetime, work: (ask: Ask) => Promise<void>): Promise<void> {
  const database = `MySQL '${context.name}'`
  const close = (connection: Connection): void => cutOff(coreOf(connection))
  const refuse = (): never => {
    throw new HeadraceError('engine-timeout', `${database} at ${context.address} did not finish the migration within ${migrationMsMax} ms.`)
  }
  const run = async (connection: Connection): Promise<void> => {
    const ask: Ask = async (text) => (await connection.query(text))[0] as Record<string, unknown>[]
    // A COMMIT that began the next transaction would leave the rows of the schema uncommitted.
    await ask(`set session lock_wait_timeout = ${schemaWaitS}, session completion_type = 0, ${inUtf8mb4}`)
    await lockMysqlSteps(ask, database, schemaWaitS)
    await work(ask)
  }
  const migrate = async (): Promise<void> => {
    life.check()
    let connection: Connection | null = null
    try {
      connection = await life.during(connectBeside(options.driver, options.branches.pool, options.connectTimeoutMs), close)
      connection.on('error', () => undefined)
      await within(life.during(run(connection)), migrationMsMax, refuse)
    } catch (error) {
      throw mysqlError(error, context)
    } finally {
      if (connection !== null) close(connection)
    }
  }
  return whenUnlocked(migrate, { database, life, lockWaitMs: schemaWaitS * 1_000, patienceMs })
}

async function changeTables(ask: Ask, name: string, { schema, headraceSchema: place }: MigrateOptions): Promise<void> {
  const look = async (): Promise<boolean> => {
    const sets = await findSets(ask, place)
    const refusal = placeRefusal(name, sets)
    if (refusal !== null) throw refusal
    return sets.served !== null
  }
  if (!(await look()) && place !== null) {
    await makeDatabase(ask, name, place)
    await runText(ask, notedMeta(place))
    // The migration of another database may have been faster.
    await look()
  }
  const layouts = layoutsIn(place)
  const tables = ownTablesIn(place)
  // Step 1 would add a table that the first layout does not use.
  const isCurrent = layoutOf((await ask(`select ${layoutColumn(place)}`))[0], layouts) === layouts.current
  await takeMysqlSteps(ask, isCurrent ? tables : { ...tables, steps: tables.steps.slice(1) }, `MySQL '${name}'`, schemaWaitS)
  if (schema !== null) await ask(withSchema('', schema))
}
