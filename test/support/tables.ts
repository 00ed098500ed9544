/** Test apps with declared tables, for every database engine. A test passes its handlers as functions, and runs them in one batch. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { z } from 'zod'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import {
  type AppOptions,
  accept,
  command,
  type DatabaseHandle,
  type Decision,
  defineApp,
  type Outcome,
  type Tables,
} from '../../src/entries/index.ts'
import { afterTest, startForTest, temporaryFolder } from './apps.ts'
import { newDatabase } from './shared-servers.ts'

export type Engine = 'sqlite' | 'postgres' | 'mariadb'

export interface TestDatabase {
  readonly handle: DatabaseHandle
  /** Runs one statement on a separate connection, as another program would. */
  runExternal(sql: string): Promise<Record<string, unknown>[]>
}

/** Creates a test database with the given schema. `mapUrl` can change the server's URL, to put a proxy between the app and the server. */
export async function openDatabase(
  engine: Engine,
  schema: string,
  name = 'shop',
  mapUrl = async (url: string) => url,
  createDatabase = newDatabase,
): Promise<TestDatabase> {
  if (engine === 'sqlite') {
    const file = join(temporaryFolder(), `${name}.sqlite`)
    // Create the file with private permissions. Otherwise `runExternal` might open it first, and would create it readable by all users.
    writeFileSync(file, '', { mode: 0o600 })
    const runExternal = async (sql: string) => {
      const database = new DatabaseSync(file, { timeout: 10_000 })
      try {
        return database
          .prepare(sql)
          .all()
          .map((row: object) => ({ ...row }))
      } finally {
        database.close()
      }
    }
    return { handle: sqlite(name, { file, schema }), runExternal }
  }
  const url = await createDatabase(engine)
  const handle = (engine === 'postgres' ? postgres : mysql)(name, { url: await mapUrl(url), schema })
  const participant = await handle.connect()
  await participant.migrate()
  await participant.close()
  if (engine === 'mariadb') {
    const connection = await createConnection(url)
    afterTest(() => connection.end())
    // MySQL 8.4 needs this setting to create a foreign key to columns that are not unique.
    await connection.query('/*!80400 set session restrict_fk_on_non_standard_key = off */')
    return { handle, runExternal: async (sql) => (await connection.query(sql))[0] as never }
  }
  const client = new pg.Client(url)
  await client.connect()
  afterTest(() => client.end())
  return { handle, runExternal: async (sql) => (await client.query(sql)).rows }
}

/** Creates a PostgreSQL role that is no superuser, and returns its URL. */
export async function asOwnRole(url: string): Promise<string> {
  const target = new URL(url)
  const role = `app_${target.pathname.slice(1)}`
  const admin = new pg.Client(url)
  await admin.connect()
  await admin.query(
    `create role ${role} login password 'secret'; alter database ${target.pathname.slice(1)} owner to ${role}; grant all on schema public to ${role}`,
  )
  await admin.end()
  return Object.assign(target, { username: role, password: 'secret' }).href
}

/** The handler of one test command. If the handler returns nothing, the command is accepted. */
// biome-ignore lint/suspicious/noExplicitAny: tests also make the calls that the types forbid
export type Step = (tables: any, context: any) => unknown

/**
 * Starts an app with two commands, whose input selects the handler function (the step) to run. 'batched' declares only
 * tables, and 'alone' also declares a database.
 */
export async function startSteps(
  tables: Tables,
  { constraints, ...options }: AppOptions & { name?: string; home?: DatabaseHandle; constraints?: Record<string, string> } = {},
) {
  const steps: Step[] = []
  const common = {
    input: z.object({ step: z.int(), list: z.array(z.int()) }),
    key: ({ step }: { step: number }) => step,
    tables,
    retries: 0,
    constraints,
    async run(context: { readonly input: { step: number }; readonly tables: unknown }): Promise<Decision> {
      return ((await steps[context.input.step]?.(context.tables, context)) as Decision | undefined) ?? accept()
    },
  }
  const batched = command('batched', common)
  const alone = command('alone', { ...common, databases: { database: Object.values(tables)[0]?.database as DatabaseHandle } })
  const app = await startForTest(
    defineApp({ name: 'steps', dataDir: temporaryFolder(), commands: [batched, alone], handlerTimeoutMs: 10_000, ...options }),
  )
  const submit = (step: Step, form: typeof batched | typeof alone = batched): Promise<Outcome> =>
    app.submit(form as typeof batched, { step: steps.push(step) - 1, list: [1] })
  /** Returns the result of a committed command, the code of a rejected command, or the code and message of a dead letter. */
  const summary = async (outcome: Outcome): Promise<unknown> => {
    if (outcome.status === 'committed') return outcome.result
    return outcome.status === 'rejected' ? outcome.code : `${outcome.code}: ${(await app.deadLetters.get(outcome.position))?.message}`
  }
  return {
    app,
    /** Runs each handler function as one command, all in one batch. */
    batch: (...batchSteps: Step[]) => Promise.all(batchSteps.map((step) => submit(step).then(summary))),
    /** Runs each handler function as one command under a separate savepoint, all in one batch. */
    alone: (...batchSteps: Step[]) => Promise.all(batchSteps.map((step) => submit(step, alone).then(summary))),
  }
}
