/** Starts an app on one engine whose command and query run any function, and creates a twin database for the ORM's own driver. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Libsql from 'libsql'
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { z } from 'zod'
import { newDatabase } from '../shared-servers.ts'
import type { Database, ReadDatabase } from '../../../src/databases/contract.ts'
import { mysql } from '../../../src/databases/mysql/database.ts'
import type { OrmEngine } from '../../../src/databases/orm-contract.ts'
import { postgres } from '../../../src/databases/postgres/database.ts'
import { sqlite } from '../../../src/databases/sqlite/database.ts'
import { serverMissing } from '../dev-servers/servers.ts'
import { accept, command, defineApp, query, reject } from '../../../src/entries/index.ts'

export const ormEngines = (['sqlite', 'postgres', 'mysql'] as const).map((engine) => {
  const missing = engine === 'sqlite' ? null : serverMissing(engine === 'mysql' ? 'mariadb' : engine)
  return { engine, isMissing: missing !== null, title: missing === null ? engine : `${engine} (skipped: ${missing})` }
})

/** Creates a database with the given tables, and returns its URL or the path of its file. */
async function createDatabase(engine: OrmEngine, schema: string, file: string, newUrl?: () => Promise<string>): Promise<string> {
  if (engine === 'sqlite') {
    const database = new Libsql(file)
    database.exec(schema)
    database.close()
    return file
  }
  const url = await (newUrl?.() ?? newDatabase(engine === 'mysql' ? 'mariadb' : engine))
  const client = engine === 'mysql' ? await mysql2.createConnection({ uri: url, multipleStatements: true }) : new pg.Client(url)
  if (client instanceof pg.Client) await client.connect()
  await (client as pg.Client).query(schema)
  await client.end()
  return url
}

let apps = 0

/** `newUrl` creates an empty database. By default, that database is on the server that all tests share. */
export async function startShop(
  engine: OrmEngine,
  schema: string,
  constraints: Readonly<Record<string, string>> = {},
  newUrl?: () => Promise<string>,
) {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-orm-'))
  const twin = await createDatabase(engine, schema, join(folder, 'twin.sqlite'), newUrl)
  const url = engine === 'sqlite' ? '' : await createDatabase(engine, schema, '', newUrl)
  const handle = engine === 'sqlite' ? sqlite('shop', { schema: [schema] }) : { postgres, mysql }[engine]('shop', { url })
  if (engine !== 'sqlite') {
    const participant = await handle.connect()
    await participant.migrate()
    await participant.close()
  }
  const bodies: ((database: never) => Promise<unknown>)[] = []
  const results = new Map<number, unknown>()
  const call = async (at: number, database: ReadDatabase): Promise<unknown> => {
    results.set(at, await bodies[at]?.(database as never))
    return results.get(at)
  }
  const common = { input: z.number(), key: String, databases: { shop: handle }, retries: 0, timeoutMs: 20_000, constraints }
  const run = command('shop.run', {
    ...common,
    run: async ({ input, databases }) => ((await call(input, databases.shop)) === 'reject' ? reject('rejected') : accept()),
  })
  const save = command('shop.save', {
    ...common,
    load: async () => null,
    decide: () => accept(),
    async save(_, accepted, { shop }) {
      for (const { input } of accepted) await call(input, shop)
    },
  })
  const read = query('shop.read', {
    input: z.number(),
    databases: { shop: handle },
    load: (input, { shop }) => call(input, shop).then(() => null),
  })
  const app = defineApp({ name: `orm${process.pid}x${apps++}`, commands: [run, save], queries: [read] })
  await app.start({ dataDir: folder })

  /** Runs `body` as a handler, which rejects its command by returning 'reject'. `message` is the error of a failed command. */
  async function submit<T>(body: (database: Database) => Promise<T>, form: 'run' | 'save' = 'run') {
    const at = bodies.push(body) - 1
    const outcome = await app.submit(form === 'run' ? run : (save as never as typeof run), at)
    const message = outcome.status === 'failed' ? (await app.deadLetters.get(outcome.position))?.message : undefined
    return { status: outcome.status, code: 'code' in outcome ? outcome.code : undefined, message, result: results.get(at) as T }
  }
  return {
    handle,
    url,
    twin,
    submit,
    async inCommand<T>(body: (database: Database) => Promise<T>): Promise<T> {
      const { status, message, result } = await submit(body)
      if (status !== 'committed') throw new Error(`The command was ${status}: ${message}`)
      return result
    },
    async inQuery<T>(body: (database: ReadDatabase) => Promise<T>): Promise<T> {
      const at = bodies.push(body) - 1
      await app.query(read, at)
      return results.get(at) as T
    },
    async stop(): Promise<void> {
      await app.stop()
      rmSync(folder, { recursive: true, force: true })
    },
  }
}

export type Shop = Awaited<ReturnType<typeof startShop>>

// biome-ignore lint/suspicious/noExplicitAny: one test runs on several engines, whose clients and results have different types.
export type Untyped = any
