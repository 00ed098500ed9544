/**
 * Tests that `migrate`, `doctor` and a start recognise the engines that only look like PostgreSQL or MySQL.
 *
 * None of these engines is in Debian, so the tests do not run them. They run a real PostgreSQL or MariaDB that reports
 * what the other engine reports: Citus's catalog table, the result of `version()`, or the version in the handshake.
 */
import { randomUUID } from 'node:crypto'
import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import type { ParticipantHandle } from '../../src/databases/participant-contract.ts'
import { mysqld } from '../../src/tools/dev-servers/mysql.ts'
import { onlyOn, serverMissing, startMariadb } from '../support/dev-servers/servers.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import type { SharedHome } from '../../src/home/cluster-contract.ts'
import { shareHome } from '../../src/home/open.ts'
import { type App, accept, command, defineApp } from '../../src/entries/index.ts'
import { diagnose } from '../../src/operate/doctor/app-health-diagnostics.ts'
import type { Report } from '../../src/link/doctor-report-contract.ts'
import { forward } from '../../src/link/forward.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest, collectEvents, errorOf, startForTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { onPostgres } from './databases.ts'
import { headrace, onlyDocument, post, startNode } from './headrace.ts'
import type { Migration } from './migration.ts'

const appFile = fileURLToPath(new URL('doctor-app.mjs', import.meta.url))
const roles = ['home', 'participant'] as const

async function migrated(): Promise<string> {
  const url = await newDatabase('postgres')
  const participant = await postgres('shop', { url, schema: 'create table counter (id text primary key, n bigint not null)' }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

/** Defines an app on `shop`. Next to a SQLite file, which is then home, `shop` is a participant. */
function appOn(shop: ParticipantHandle<'shop'>, role: (typeof roles)[number]): App {
  const databases = role === 'home' ? { shop } : { shop, file: sqlite('file') }
  const nothing = command('nothing', { input: z.object({}), key: () => 'key', databases, run: () => accept() })
  return defineApp({ name: 'shop', commands: [nothing], dataDir: temporaryFolder() })
}

const engineProblems = async (app: App) =>
  (await diagnose(forward(() => app.link).operations)).findings.filter(({ check }) => check === 'engine')

async function migrate(url: string) {
  const ended = await headrace(['migrate', appFile, '--json'], { environment: { SHOP_URL: url } })
  const [{ error, findings }] = onlyDocument<Migration>(ended).databases as [Migration['databases'][number]]
  return { code: ended.code, error, problems: findings.filter(({ level }) => level !== 'ok') }
}

const noPostgres = serverMissing('postgres')

describe.skipIf(noPostgres !== null)(`PostgreSQL with the catalog table of Citus${skipSuffix(noPostgres)}`, () => {
  /** The values of `partmethod`, `repmodel` and `colocationid` that Citus 12.1 stores for each kind of table. */
  const kinds = { distributed: "'h', 's', 1", reference: "'n', 't', 2", single_shard: "'n', 's', 3", local: "'n', 's', 0" }

  async function withCatalog(): Promise<string> {
    const url = await migrated()
    await onPostgres(
      url,
      'create table pg_dist_partition (logicalrelid regclass, partmethod "char", repmodel "char", colocationid int)',
      'alter table pg_dist_partition set schema pg_catalog',
    )
    await addTable(url, 'local')
    return url
  }

  const addTable = (url: string, kind: keyof typeof kinds, table = `${kind}_table`) =>
    onPostgres(url, `create table ${table} ()`, `insert into pg_dist_partition values ('${table}', ${kinds[kind]})`)

  test.each(roles)('as %s, local tables are no problem, and the doctor finds tables that are distributed later', async (role) => {
    const url = await withCatalog()
    const notices = collectEvents('headrace:notice')
    const app = await startForTest(appOn(postgres('shop', { url }), role))
    expect(notices.filter(({ message }) => message.includes('Citus'))).toEqual([])
    expect(await engineProblems(app)).toEqual([])

    for (const kind of ['distributed', 'reference', 'single_shard'] as const) await addTable(url, kind)
    await addTable(url, 'distributed', 'zone')
    expect(await engineProblems(app)).toMatchObject([
      {
        level: 'error',
        found: expect.stringMatching(/Citus: distributed_table, reference_table, single_shard_table and 1 more\. .* applied twice/),
        remedy: expect.stringContaining('undistribute_table'),
      },
    ])
  })

  test.each(roles)('as %s, a distributed table is logged as an error, and the app starts', async (role) => {
    const url = await withCatalog()
    await addTable(url, 'distributed')
    const notices = collectEvents('headrace:notice')
    await startForTest(appOn(postgres('shop', { url }), role))
    expect(notices.filter(({ message }) => message.includes('Citus'))).toMatchObject([
      { level: 'error', message: expect.stringMatching(/distributed_table\. .* undistribute_table/) },
    ])
  })

  test('a distributed table does not make a node unfit to own home', async () => {
    const url = await withCatalog()
    await addTable(url, 'distributed')
    const limits = { databaseWaitMs: 10_000, statementTimeoutMs: 30_000, outcomeRetentionMs: 60_000 }
    const options = { app: 'shop', dataDir: '.', databases: [postgres('shop', { url })], home: 'shop', queue: null, ...limits }
    const node = (await shareHome(options, { name: 'a', life: 'a' })) as SharedHome
    afterTest(() => node.close())
    await expect(node.probe()).resolves.toBeUndefined()
  })

  test('migrate and doctor fail, while a standby still takes over and applies commands', async () => {
    const url = await withCatalog()
    await addTable(url, 'distributed')
    const { code, error, problems } = await migrate(url)
    expect({ code, error }).toEqual({ code: 1, error: null })
    expect(problems).toContainEqual(expect.objectContaining({ name: 'engine', level: 'error' }))

    const start = async () => {
      const node = await startNode(appFile, temporaryFolder(), [], { environment: { SHOP_URL: url } })
      afterTest(() => node.stop('SIGKILL'))
      return node
    }
    const [owner, standby] = [await start(), await start()]
    const doctor = await headrace(['doctor', '--url', standby.url, '--json'])
    expect(doctor.code).toBe(1)
    expect(onlyDocument<Report>(doctor)).toMatchObject({ errors: 1, unknown: 0, findings: { 0: { check: 'engine' } } })

    const { stdout, stderr } = await owner.stop()
    expect(stdout + stderr).toContain('tables of Citus')
    expect((await post(standby.url, 'counter.add', randomUUID(), { id: 'a' })).status).toBe(200)
  })
})

describe.skipIf(noPostgres !== null).each([
  ['CockroachDB', 'CockroachDB CCL v24.3.0 (x86_64-pc-linux-gnu, built 2024/11/21 17:04:09, go1.22.8)'],
  ['YugabyteDB', 'PostgreSQL 15.12-YB-2025.2.0.0-b0 on x86_64-pc-linux-gnu, compiled by clang version 19.1.0, 64-bit'],
])(`PostgreSQL that reports the version of %s${skipSuffix(noPostgres)}`, (engine, version) => {
  /** Shadows built-in functions with functions in `public`. The server then claims not to know the setting `lacking`. */
  async function disguised(lacking = ''): Promise<string> {
    const url = await migrated()
    await onPostgres(
      url,
      `create function public.version() returns text return '${version}'`,
      `create function public.current_setting(setting text) returns text return pg_catalog.current_setting(case setting when '${lacking}' then 'lacking' else setting end)`,
      `alter database ${new URL(url).pathname.slice(1)} set search_path = public, pg_catalog`,
    )
    return url
  }
  const named = expect.stringContaining(`is ${engine}, which Headrace does not support`)

  test.each(roles)('as %s, the start and the doctor warn that the engine has not been tried', async (role) => {
    const notices = collectEvents('headrace:notice')
    const app = await startForTest(appOn(postgres('shop', { url: await disguised() }), role))
    expect(notices).toContainEqual(expect.objectContaining({ level: 'warn', message: named }))
    expect(await engineProblems(app)).toMatchObject([{ level: 'warn', found: named }])
  })

  // A new connection reads the first setting, and the checks of the database read the second.
  test.each(roles.flatMap((role) => ['max_prepared_transactions', 'fsync'].map((setting) => [role, setting] as const)))(
    'as %s, a start that fails for lack of the setting %s names the engine',
    async (role, setting) => {
      const error = await errorOf(startForTest(appOn(postgres('shop', { url: await disguised(setting) }), role)))
      expect(error.message).toEqual(named)
    },
  )

  test('a start that the checks refuse names the engine', async () => {
    const url = await disguised()
    await onPostgres(url, `alter database ${new URL(url).pathname.slice(1)} set default_transaction_read_only = on`)
    expect(await errorOf(startForTest(appOn(postgres('shop', { url }), 'home')))).toMatchObject({ code: 'database-unfit', message: named })
  })

  test('migrate warns', async () => {
    const { code, problems } = await migrate(await disguised())
    expect(code).toBe(0)
    expect(problems).toContainEqual(expect.objectContaining({ name: 'engine', level: 'warning', message: named }))
  })
})

const noMariadb = serverMissing('mariadb')

// Only MariaDB has a setting for the version that it reports.
describe.skipIf(noMariadb !== null || mysqld() !== null)(`MariaDB with another version${skipSuffix(noMariadb)}${onlyOn('MariaDB')}`, () => {
  test.each([
    ['8.0.11-TiDB-v8.5.1', 'TiDB'],
    ['8.0.30-Vitess', 'Vitess'],
    ['8.0.23-PlanetScale', 'Vitess'],
  ])('migrate and a start refuse %s as %s', async (version, engine) => {
    const server = await startMariadb({ settings: { version } })
    afterTest(() => server.stop())
    const refusal = { code: 'engine-refused', message: expect.stringMatching(`is ${engine} .* does not support, .* no XA transactions`) }
    expect(await migrate(server.url)).toEqual({ code: 1, error: refusal, problems: [] })
    const shop = mysql('shop', { url: server.url })
    expect(await errorOf(startForTest(appOn(shop, 'participant')))).toMatchObject(refusal)
    const participant = await shop.connect()
    afterTest(() => participant.close())
    expect(await participant.check()).toEqual([{ name: 'engine', level: 'error', message: refusal.message }])
  })
})
