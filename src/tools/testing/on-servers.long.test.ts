/** Tests `createTestApp` on PostgreSQL and MariaDB: the scratch databases, their cleanup, and the refusals. */
import { randomBytes } from 'node:crypto'
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { z } from 'zod'
import { errorOf } from '../../../test/support/apps.ts'
import { refusingAddress } from '../../../test/support/refusing-address.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { startPostgres } from '../dev-servers/postgres.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type App, accept, command, type DatabaseHandle, defineApp, query, reject, table } from '../../entries/index.ts'
import { freePort } from '../../std/net/free-port.ts'
import { createTestApp, type TestApp, type TestAppOptions } from './test-app.ts'

const schema = 'create table if not exists note (id varchar(20) primary key not null, at integer not null)'

interface Session {
  query(text: string): Promise<Record<string, unknown>[]>
}

const postgresEngine = {
  engine: 'postgres',
  kind: 'postgres',
  declare: postgres,
  databasesSql: 'select datname as name from pg_database',
  accountSql: (name: string) => `create role ${name} login`,
  privilege: 'CREATEDB',
  grantSql: (name: string) => `alter role ${name} createdb`,
  async connect(url: string): Promise<Session> {
    const client = new pg.Client(url).on('error', () => {})
    await client.connect()
    onTestFinished(() => client.end())
    return { query: async (text) => (await client.query(text)).rows }
  },
} as const

const mysqlEngine = {
  engine: 'mysql',
  kind: 'mariadb',
  declare: mysql,
  databasesSql: 'select schema_name as name from information_schema.schemata',
  accountSql: (name: string) => `create user ${name}@'127.0.0.1'`,
  privilege: 'GRANT ALL',
  // Only MySQL executes the versioned comment, because MariaDB ignores comments for versions from 5.7 to 9.
  grantSql: (name: string) =>
    `grant all on \`headrace\\_test\\_%\`.* to ${name}@'127.0.0.1'; /*!80000 grant xa_recover_admin on *.* to ${name}@'127.0.0.1' */`,
  async connect(url: string): Promise<Session> {
    const connection = (await mysql2.createConnection(url)).on('error', () => {})
    onTestFinished(() => connection.destroy())
    return { query: async (text) => (await connection.query(text))[0] as Record<string, unknown>[] }
  },
} as const

const skipped = (reason: string | null): string => (reason === null ? '' : ` (skipped: ${reason})`)
const nameIn = (url: string): string => new URL(url).pathname.slice(1)
const withPath = (url: string, name: string): string => Object.assign(new URL(url), { pathname: `/${name}` }).href

/** Defines a command that writes a note to each of the databases. */
const putInto = (...handles: DatabaseHandle[]) =>
  command('note.put', {
    input: z.object({ id: z.string(), does: z.enum(['keep', 'refuse', 'fail']).default('keep') }),
    key: ({ id }) => id,
    databases: Object.fromEntries(handles.map((handle) => [handle.name, handle])),
    async run({ input: { id, does }, acceptedAt, databases }) {
      for (const database of Object.values(databases)) await database.insertMany('note', [{ id, at: acceptedAt }])
      if (does === 'fail') throw new Error('no')
      return does === 'refuse' ? reject('not-wanted') : accept(null, { emit: [{ topic: 'notes', message: { id } }] })
    },
  })

function notesOn(...handles: DatabaseHandle[]) {
  const put = putInto(...handles)
  return { put, app: defineApp({ name: 'notes', commands: [put], events: { topics: { notes: {} } } }) }
}

async function started(app: App, options: TestAppOptions): Promise<TestApp> {
  const test = await createTestApp(app, options)
  onTestFinished(() => test.stop())
  return test
}

async function expectToWork(handles: DatabaseHandle[], options: TestAppOptions): Promise<void> {
  const { app, put } = notesOn(...handles)
  const test = await started(app, { ...options, now: () => 42 })
  await test.submit(put, { id: 'a' })
  await test.submit(put, { id: 'b', does: 'refuse' })
  await test.submit(put, { id: 'c', does: 'fail' })
  expect(test.outcomes.map(({ status }) => status)).toEqual(['committed', 'rejected', 'failed'])
  expect(test.events).toEqual([{ topic: 'notes', key: 'a', message: { id: 'a' }, headers: {} }])
  expect(await test.deadLetters.list()).toMatchObject([{ key: 'c' }])
  for (const handle of handles) expect(await test.database(handle).sql`select * from note`).toEqual([{ id: 'a', at: 42 }])
}

for (const { engine, kind, declare, databasesSql, accountSql, privilege, grantSql, connect } of [postgresEngine, mysqlEngine]) {
  describe.skipIf(serverMissing(kind) !== null)(`a test app on ${kind}${skipped(serverMissing(kind))}`, () => {
    const notes = declare('notes', { url: undefined, schema })
    const { app, put } = notesOn(notes)

    /** Returns options that record the URL of each scratch database, and a function that lists the server's databases. */
    async function newServer() {
      const url = await newDatabase(kind)
      const admin = await connect(url)
      const scratchUrls: string[] = []
      const options = { servers: { [engine]: url }, migrate: (scratchUrl: string) => scratchUrls.push(scratchUrl) }
      return { url, admin, scratchUrls, options, databases: async () => (await admin.query(databasesSql)).map(({ name }) => name) }
    }

    test('exposes rows, events and outcomes, and uses the given clock, while the URL of the app is unset', async () => {
      await expectToWork([notes], { servers: { [engine]: withPath(await newDatabase(kind), '') } })
    })

    test('runs table commands and queries on rows that the test has seeded, in the order of its calls', async () => {
      const tables = { rows: table<{ id: string; at: number }>(notes, 'note').key('id') }
      const add = command('note.add', {
        input: z.string(),
        key: (id) => id,
        tables,
        run({ input, tables: { rows } }) {
          rows.add(input, { at: 1 })
          return accept()
        },
      })
      const read = query('note.get', { input: z.string(), tables, load: (id, { rows }) => rows.get(id) })
      const test = await started(defineApp({ name: 'notes', commands: [add], queries: [read] }), (await newServer()).options)
      const database = test.database(notes)
      const seeded = await Promise.allSettled([
        database.insertMany('note', [{ id: 'a', at: 1 }]),
        database.insertMany('note', [{ id: 'a', at: 2 }]),
        database.addMany('note', 'id', [{ id: 'a', at: 10 }]),
      ])
      expect(seeded).toMatchObject([{ value: 1 }, { reason: { code: 'sql-failed' } }, { value: 1 }])
      await test.submit(add, 'a')
      expect(await test.query(read, 'a')).toEqual({ id: 'a', at: 12 })
      await test.stop()
      await expect(database.sql`select 1`).rejects.toMatchObject({ code: 'stopping' })
    })

    test('leaves the database of the app untouched, even if the URL of the server names that database', async () => {
      const { url, admin, databases } = await newServer()
      const headraceSchema = `${nameIn(url)}_headrace`
      await expectToWork([declare('notes', { url, schema, headraceSchema })], { servers: { [engine]: `${url}?database=${nameIn(url)}` } })
      const tables = `select table_name from information_schema.tables where table_schema in ('public', '${nameIn(url)}', '${headraceSchema}')`
      expect(await admin.query(tables)).toEqual([])
      expect(await databases()).not.toContain(headraceSchema)
    })

    test("never uses the app's own pool", async () => {
      const url = `${engine}://${refusingAddress}/notes`
      const pool = engine === 'postgres' ? new pg.Pool({ connectionString: url }) : mysql2.createPool(url)
      onTestFinished(() => pool.end())
      await expectToWork([declare('notes', { pool: pool as never, schema })], (await newServer()).options)
    })

    test('runs the migrations of the user on an empty database, before the app starts', async () => {
      const migrate = vi.fn(async (url: string) => {
        const session = await connect(url)
        const tables = `select table_name from information_schema.tables where table_schema in ('public', 'headrace', '${nameIn(url)}')`
        expect(await session.query(tables)).toEqual([])
        await session.query(schema)
      })
      await expectToWork([declare('notes', {})], { ...(await newServer()).options, migrate })
      expect(migrate.mock.calls).toEqual([[expect.stringContaining('/headrace_test_'), 'notes']])
    })

    test('shares nothing with test apps that run at the same time, and drops its database when it stops', async () => {
      const { options, scratchUrls, databases } = await newServer()
      const withPort = defineApp({ name: 'notes', commands: [put], events: { topics: { notes: {} } }, linkPort: await freePort() })
      const tests = await Promise.all([1, 2, 3].map(() => started(withPort, { ...options, now: () => 42 })))
      const outcomes = await Promise.all(tests.map((test, at) => test.submit(put, { id: `n${at}` }, { id: 'same' })))
      expect(outcomes).toMatchObject(tests.map(() => ({ status: 'committed', position: 1 })))
      for (const [at, test] of tests.entries()) expect(await test.database(notes).sql`select id from note`).toEqual([{ id: `n${at}` }])
      const remaining = async () => (await databases()).filter((name) => scratchUrls.some((url) => nameIn(url) === name))
      expect(await remaining()).toHaveLength(3)
      await Promise.all(tests.map((test) => test.stop()))
      expect(await remaining()).toEqual([])
    })

    test('drops its database despite an open transaction and a prepared transaction', async () => {
      const { options, scratchUrls, databases } = await newServer()
      const test = await started(app, options)
      const [url = ''] = scratchUrls
      const session = await connect(url)
      await session.query('begin')
      await session.query("insert into note values ('open', 1)")
      const participant = await declare('notes', { url }).connect()
      onTestFinished(() => participant.close())
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      await branch.database.insertMany('note', [{ id: 'prepared', at: 1 }])
      await branch.prepare()
      await test.stop()
      expect(await databases()).not.toContain(nameIn(url))
    })

    test.each(['migrate', 'schema', 'start'])('drops its database, and reports the cause, after a failure in %s', async (step) => {
      const { options, scratchUrls, databases } = await newServer()
      const handle = declare('notes', { schema: step === 'schema' ? 'select * from absent' : schema })
      const tables = { rows: table<{ id: string }>(handle, 'absent').key('id') }
      const broken = defineApp({ name: 'notes', commands: [command('a', { input: z.string(), key: String, tables, run: () => accept() })] })
      const migrate = (url: string): void => {
        options.migrate(url)
        if (step === 'migrate') throw new Error('absent')
      }
      await expect(createTestApp(broken, { ...options, migrate })).rejects.toThrow('absent')
      expect(scratchUrls).toHaveLength(1)
      expect(await databases()).not.toContain(nameIn(scratchUrls[0] ?? ''))
    })

    test('drops the day-old database of a killed run, and no other, whatever the clock of the test says', async () => {
      const { admin, options, databases } = await newServer()
      const aged = (hours: number): string =>
        `headrace_test_${Math.floor(Date.now() / 1_000) - hours * 3_600}_${randomBytes(8).toString('hex')}`
      const [abandoned, ...kept] = [aged(25), aged(23), `${aged(25)}_mine`] as const
      for (const name of [abandoned, ...kept]) await admin.query(`create database ${name}`)
      vi.setSystemTime(Date.now() + 365 * 24 * 3_600_000)
      onTestFinished(() => void vi.useRealTimers())
      await started(app, options)
      expect(await databases()).not.toContain(abandoned)
      expect(await databases()).toEqual(expect.arrayContaining(kept))
    })

    test('names the privilege that the account lacks, and needs no other', async () => {
      const { url, admin } = await newServer()
      const username = `plain_${randomBytes(4).toString('hex')}`
      await admin.query(accountSql(username))
      const options = { servers: { [engine]: Object.assign(new URL(url), { username }).href } }
      const error = await errorOf(createTestApp(app, options))
      expect(error).toMatchObject({ code: 'engine-refused', message: expect.stringContaining(privilege) })
      for (const statement of grantSql(username).split('; ')) await admin.query(statement)
      await expectToWork([notes], options)
    })
  })
}

const missing = serverMissing('postgres') ?? serverMissing('mariadb')

describe.skipIf(missing !== null)(`a test app with several databases${skipped(missing)}`, () => {
  test('commits to SQLite, two PostgreSQL databases and MariaDB together', async () => {
    const servers = { postgres: await newDatabase('postgres'), mysql: await newDatabase('mariadb') }
    const handles = [postgres('a', { schema }), postgres('b', { schema }), mysql('c', { schema }), sqlite('d', { schema })]
    const migrate = vi.fn()
    await expectToWork(handles, { servers, migrate })
    expect(migrate.mock.calls.map(([, name]) => name)).toEqual(['a', 'b', 'c'])
  })

  test('with onSqlite, replaces only the databases that have no server', async () => {
    const migrate = vi.fn()
    const servers = { postgres: undefined, mysql: await newDatabase('mariadb') }
    await expectToWork([mysql('a', { schema }), postgres('b', { schema })], { servers, migrate, onSqlite: true })
    expect(migrate.mock.calls.map(([, name]) => name)).toEqual(['a'])
  })

  test('needs prepared transactions only for separate databases, and says so', async () => {
    const server = await startPostgres({ maxPreparedTransactions: 0 })
    onTestFinished(() => server.stop())
    const options = { servers: { postgres: server.url } }
    const url = `postgres://${refusingAddress}/notes`
    const [a, b] = [postgres('a', { url, schema }), postgres('b', { url })]
    const shared = await started(notesOn(a, b).app, options)
    await shared.database(a).insertMany('note', [{ id: 'a', at: 1 }])
    expect(await shared.database(b).sql`select id from note`).toEqual([{ id: 'a' }])
    await shared.stop()

    const error = await errorOf(createTestApp(notesOn(a, sqlite('c', { schema })).app, options))
    expect(error.message).toContain('max_prepared_transactions = 0')
    const admin = await postgresEngine.connect(server.url)
    expect(await admin.query("select datname from pg_database where datname like 'headrace_test%'")).toEqual([])
  })
})
