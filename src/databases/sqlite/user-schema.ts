/**
 * Applies the user's schema to a SQLite file. The schema is either a single SQL string that runs at every start, or a
 * list of migration steps. Each step runs once, in the same transaction that records its step number.
 */
import { constants, type DatabaseSync } from 'node:sqlite'
import { type SetUp, setUpFile } from '../../connections/sqlite/file.ts'
import { sqliteError } from '../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOf } from '../../std/hash.ts'
import { rebuildBuildDependentIndexes } from './build-dependent-indexes.ts'
import { upgradeUserCreatedTables } from './system-tables/user-created-tables.ts'

export type Schema = string | readonly string[]

const stepTable = 'create table if not exists headrace_schema (step integer primary key, digest text not null)'

/**
 * Never leaves a transaction open. Throws 'sql-busy' if another connection is writing, and may also throw 'sql-failed',
 * 'schema-differs' or 'tables-outdated'.
 */
export function applyUserSchema(name: string, database: DatabaseSync, schema: Schema | null): void {
  let text: string | undefined
  try {
    if (typeof schema === 'string') {
      text = schema
      database.exec(schema)
      if (database.isTransaction)
        throw new HeadraceError('sql-failed', `The schema of SQLite '${name}' leaves a transaction open: end it with commit.`)
    } else if (schema !== null) applySteps(name, database, schema, (step) => (text = step))
    text = undefined
    upgradeUserCreatedTables(name, database)
    rebuildBuildDependentIndexes(database)
  } catch (error) {
    throw sqliteError(name, error, text)
  } finally {
    if (database.isTransaction) database.exec('rollback')
  }
}

function applySteps(name: string, database: DatabaseSync, steps: readonly string[], onStep: (step: string) => void): void {
  const nextStep: SetUp = {
    isDue: () => checkSteps(name, database, steps) <= steps.length,
    run() {
      const number = checkSteps(name, database, steps)
      const step = steps[number - 1] as string
      onStep(step)
      execWithoutTransactionControl(name, database, step)
      checkForeignKeys(name, database, number)
      database.exec(stepTable)
      database.prepare('insert into headrace_schema values (?, ?)').run(number, digestOfStep(step))
    },
  }
  while (nextStep.isDue(database)) {
    // A step may rebuild a table. With foreign keys, dropping the old table would delete the rows that reference it.
    database.exec('pragma foreign_keys = off')
    try {
      setUpFile(database, nextStep)
    } finally {
      database.exec('pragma foreign_keys = on')
    }
  }
}

function checkForeignKeys(name: string, database: DatabaseSync, number: number): void {
  const violation = database.prepare('pragma foreign_key_check').get() as { readonly table: string } | undefined
  if (violation === undefined) return
  throw new HeadraceError(
    'sql-failed',
    `Step ${number} of the schema of SQLite '${name}' leaves rows in '${violation.table}' that refer to missing rows. The step was rolled back.`,
    { details: { database: name, step: number } },
  )
}

/** Returns the number of the first missing step, without writing. Throws 'schema-differs' if the applied steps differ. */
export function checkSteps(name: string, database: DatabaseSync, steps: readonly string[]): number {
  const hasStepTable = database.prepare("select 1 from sqlite_master where name = 'headrace_schema'").get() !== undefined
  const applied = hasStepTable
    ? (database.prepare('select step, digest from headrace_schema order by step').all() as unknown as AppliedStep[])
    : []
  if (applied.length > steps.length)
    throw new HeadraceError(
      'schema-differs',
      `SQLite '${name}' has ${applied.length} migration steps applied, but this app defines ${steps.length}. A newer version of the app has used the database. Start that version, or a later one; nothing was changed.`,
      { details: { database: name } },
    )
  const changed = applied.find(({ step, digest }) => digestOfStep(steps[step - 1] as string) !== digest)
  if (changed === undefined) return applied.length + 1
  throw new HeadraceError(
    'schema-differs',
    `Step ${changed.step} of the schema of SQLite '${name}' was changed after it was applied. Put it back as it was, and write the change as a new step at the end; nothing was changed.`,
    { details: { database: name, step: changed.step } },
  )
}

interface AppliedStep {
  readonly step: number
  readonly digest: string
}

/** A COMMIT inside a step could leave the step partially applied. */
function execWithoutTransactionControl(name: string, database: DatabaseSync, step: string): void {
  let refused = false
  database.setAuthorizer((action) => {
    refused ||= action === constants.SQLITE_TRANSACTION
    return refused ? constants.SQLITE_DENY : constants.SQLITE_OK
  })
  try {
    database.exec(step)
  } catch (error) {
    if (!refused) throw error
    throw new HeadraceError('sql-failed', `A step of the schema of SQLite '${name}' is one transaction: leave BEGIN and COMMIT out of it.`)
  } finally {
    database.setAuthorizer(null)
  }
}

/** Whitespace is normalized first, because a code formatter may have changed the layout of the SQL. */
function digestOfStep(step: string): string {
  return digestOf(step.trim().replace(/\s+/g, ' '))
}
