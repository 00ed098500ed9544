import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgresScript } from '../../connections/postgres/migration-steps.ts'
import { postgres } from '../../databases/postgres/database.ts'
import type { PostgresOptions } from '../../databases/postgres/options.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { systemTables } from '../../databases/postgres/system-tables/tables.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { Home, HomeOptions } from '../contract.ts'
import type { NodeInfo } from '../cluster-contract.ts'
import { openHome } from '../open.ts'
import { opened } from '../../../test/support/home/postgres/homes.ts'
import { sharePostgresHome } from './cluster.ts'

const missing = serverMissing('postgres')

/** The migration script of an older release that does not support a separate schema for Headrace's tables. */
const olderMigration = postgresScript(systemTables)

async function database() {
  const url = await newDatabase('postgres')
  const admin = new pg.Pool({ connectionString: url, max: 1 })
  onTestFinished(() => admin.end())
  const sql = async (text: string) => (await admin.query(text)).rows
  const role = `${new URL(url).pathname.slice(1)}_app`
  await sql(`create role ${role} login`)
  const optionsOf = (of: PostgresOptions, app: string): HomeOptions => ({
    app,
    dataDir: '/nowhere',
    databases: [postgres('left', { url, ...of })],
    home: 'left',
    databaseWaitMs: 60_000,
    statementTimeoutMs: 30_000,
    outcomeRetentionMs: 86_400_000,
    queue: { name: null, leave: false },
  })
  async function using<T>(use: (one: PostgresParticipant) => Promise<T>, of: PostgresOptions = {}, app = 'shop'): Promise<T> {
    const one = (await postgres('left', { url, ...of }).connect({ app })) as PostgresParticipant
    try {
      return await use(one)
    } finally {
      await one.close()
    }
  }
  const open = (of: PostgresOptions = {}, app = 'shop') => opened(openHome(optionsOf(of, app)))
  return {
    url,
    sql,
    role,
    using,
    open,
    asRole: { url: Object.assign(new URL(url), { username: role }).href },
    optionsOf,
    share: (of: PostgresOptions = {}) =>
      sharePostgresHome(optionsOf(of, 'shop'), postgres('left', { url, ...of }), { name: 'a', life: 'one' }),
    migrate: (of?: PostgresOptions, app?: string) => using((one) => one.migrate(), of, app),
    move: (to: string, of?: PostgresOptions, app?: string) => using((one) => one.move(to), of, app),
    problems: (of?: PostgresOptions) => using(async (one) => (await one.check(true)).filter(({ level }) => level !== 'ok'), of),
    schemas: async () =>
      (await sql(`select schemaname from pg_tables where tablename = 'headrace_home' order by 1`)).map((row) => row.schemaname),
    /** Opens and closes home, and returns the number of commits that home has had. */
    async visit(of?: PostgresOptions, app?: string): Promise<number> {
      const home = await open(of, app)
      await home.close()
      return batchOf(home)
    },
  }
}

const batchOf = (home: Home): number => (home as Home & { readonly batch: number }).batch
const containing = (words: string) => expect.stringContaining(words)

describe.skipIf(missing !== null)(`the schema of a home in PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  it('is separate for each app that has its own search path or headraceSchema', async () => {
    const { url, sql, migrate, move, visit, schemas, problems } = await database()
    const blog = { url: `${url}?options=-c%20search_path%3Dblog,public`, schema: 'create table if not exists post ()' }
    await sql('create schema blog')
    await migrate()
    expect(await visit()).toBe(1)
    await expect(move('theirs', blog, 'blog')).rejects.toThrow("has the home of the app 'shop'")
    await migrate(blog, 'blog')
    await migrate({ headraceSchema: 'Wiki' }, 'wiki')
    expect([await visit(blog, 'blog'), await visit({ headraceSchema: 'Wiki' }, 'wiki')]).toEqual([1, 1])
    await move('moved', blog, 'blog')
    expect([await visit(), await visit(blog, 'blog')]).toEqual([2, 2])
    expect(await schemas()).toEqual(['Wiki', 'headrace', 'moved'])
    expect(await sql(`select schemaname from pg_tables where tablename !~ '^(headrace|pg|sql)_'`)).toEqual([{ schemaname: 'blog' }])
    expect(await problems()).toEqual([])
  })

  it("stays with the app that has claimed it, even if the database is not that app's home", async () => {
    const { using, migrate, move, schemas } = await database()
    // Do not name the schema 'shop', because another test creates a role with that name on this server.
    const [shop, blog] = [{ headraceSchema: 'store' }, { headraceSchema: 'blog' }]
    await migrate(shop)
    await using((one) => one.decideAbort(claimGidOf('shop'), ['j1']), shop)
    await expect(migrate(blog)).rejects.toThrow('--schema blog,')
    await expect(move('blog', blog, 'blog')).rejects.toThrow('has the tables of another app in store')
    await migrate(blog, 'blog')
    expect(await schemas()).toEqual(['blog', 'store'])
  })

  it('is not created a second time for a search path that starts with a different schema', async () => {
    const { url, sql, open, migrate, move, visit } = await database()
    const along = (path: string) => ({ url: `${url}?options=-c%20search_path%3D${path}` })
    await sql('create schema shop; create schema first')
    await migrate(along('shop'))
    await visit(along('shop'))
    await expect(migrate(along('first,shop'))).rejects.toThrow("Set headraceSchema to 'headrace_shop'")
    const named = { headraceSchema: 'ops' }
    await expect(move('ops', named)).rejects.toThrow('in headrace_shop, which the search path of this account does not lead to')
    await migrate(named)
    await expect(open({ ...along('shop'), ...named })).rejects.toThrow('has the tables of this app in headrace_shop')
  })

  it('is not mistaken for a restored database when row-level security hides the home row from a node', async () => {
    const { sql, role, asRole, migrate, share, optionsOf } = await database()
    await sql(`grant create on schema public to ${role}`)
    await migrate(asRole)
    const node = await share(asRole)
    onTestFinished(() => node.close())
    await node.join({} as NodeInfo)
    await opened(node.open(optionsOf(asRole, 'shop'), await node.heartbeat({} as NodeInfo)))
    await sql('alter table headrace_home enable row level security, force row level security')
    await expect(node.heartbeat({} as NodeInfo)).rejects.toThrow('row-level security on public.headrace_home')
  })

  it('must be the same for all handles of one database, and must be a plain identifier', () => {
    const url = 'postgres://shop/shop'
    expect(() => postgres('left', { url, headraceSchema: 'a"b' })).toThrow('must be a schema name')
    const databases = { left: postgres('left', { url }), right: postgres('right', { url, headraceSchema: 'ops' }) }
    const one = command('one', { input: z.object({}), key: () => 'k', databases, run: () => accept(null) })
    expect(() => defineApp({ name: 'shop', commands: [one] })).toThrow('Give them the same headraceSchema')
  })

  it('stays public until the tables are moved, and is never duplicated by a second, empty set of tables', async () => {
    const { sql, role, asRole, open, migrate, move, visit, schemas, problems } = await database()
    const named = { headraceSchema: 'headrace' }
    await sql(`${olderMigration} grant all on all tables in schema public to ${role}`)
    await migrate()
    expect(await visit(asRole)).toBe(1)
    expect(await problems()).toMatchObject([{ name: 'schema', level: 'warning', remedy: containing('migrate --schema headrace ') }])
    expect(await problems({ headraceSchema: 'public' })).toEqual([])
    await expect(migrate(named)).rejects.toThrow('migrate --schema headrace,')
    await expect(open(named)).rejects.toThrow('migrate --schema headrace,')
    expect(await schemas()).toEqual(['public'])

    await move('headrace', named)
    expect([await visit(asRole), await visit(named)]).toEqual([2, 3])
    for (const headraceSchema of ['public', 'other'])
      await expect(migrate({ headraceSchema })).rejects.toThrow(`--schema ${headraceSchema},`)
    await sql(olderMigration)
    await expect(open()).rejects.toThrow('twice, in the schemas headrace and public')
    expect(await problems(named)).toMatchObject([{ level: 'warning', message: containing('An older Headrace') }])
    await move('public')
    expect(await schemas()).toEqual(['public'])
    expect(await visit(asRole)).toBe(4)
  })

  it('cannot be moved while a node is using it or a branch is prepared', async () => {
    const { using, migrate, move, share, schemas } = await database()
    await migrate()
    await using(async (one) => {
      await (await one.begin({ gid: 'moving', statementTimeoutMs: 30_000 })).prepare()
      await expect(move('ops')).rejects.toThrow('is in use by nodes: session')
    })
    await expect.poll(() => move('ops').catch(String)).toContain('has prepared branches: moving.left.')
    await using((one) => one.rollbackPrepared('moving'))
    const node = await share()
    onTestFinished(() => node.close())
    await node.join({} as NodeInfo)
    await expect(move('ops')).rejects.toThrow('is in use by nodes: a')
    expect(await schemas()).toEqual(['headrace'])
  })

  it('is found again after a move by clients that the move did not detect, with only transient errors meanwhile', async () => {
    const { sql, open, using, migrate, move, share } = await database()
    await migrate()
    const home = await open()
    const node = await share()
    onTestFinished(() => node.close())
    const unavailable = { code: 'engine-unavailable' }
    await move('one')
    await expect(home.probe()).rejects.toMatchObject(unavailable)
    await home.probe()
    await using(async (one) => {
      await one.marker('none')
      await move('two')
      expect(await one.marker('none')).toBeNull()
    })
    await expect(home.begin(['left'], ['id'])).rejects.toMatchObject(unavailable)
    await (await home.begin(['left'], ['id'])).abort()
    await move('three')
    await sql(olderMigration)
    for (const _ of [1, 2]) await expect(home.begin(['left'], ['id'])).rejects.toMatchObject(unavailable)
    await move('three')
    await home.probe()
    await expect(node.heartbeat({} as NodeInfo)).rejects.toMatchObject(unavailable)
    expect((await node.heartbeat({} as NodeInfo)).batch).toBe(batchOf(home))
  })

  it("is checked for missing privileges of the app's account, and for privileges of other accounts", async () => {
    const { sql, role, asRole, open, migrate, problems } = await database()
    await migrate()
    await expect(open(asRole)).rejects.toThrow(`GRANT USAGE ON SCHEMA headrace TO ${role};`)
    for (const { remedy = '' } of await problems(asRole)) await sql(remedy)
    expect(await problems(asRole)).toEqual([])
    await sql('alter default privileges grant all on tables to public')
    expect(await problems()).toEqual([])
    await sql('grant usage on schema headrace to public')
    const [found] = await problems()
    expect(found).toMatchObject({ name: 'strangers', level: 'warning', message: containing('lets PUBLIC') })
    await sql(found?.remedy?.split('run: ')[1] ?? '')
    expect(await problems(asRole)).toEqual([])
  })

  it('is not used while row-level security may hide an outcome', async () => {
    const { sql, role, asRole, open, using, migrate, visit, problems } = await database()
    await sql(`grant create on schema public to ${role}`)
    await migrate(asRole)
    expect(await problems(asRole)).toMatchObject([{ name: 'schema', level: 'warning' }])
    await sql('alter table headrace_outcome_1 enable row level security')
    expect(await visit(asRole)).toBe(1)
    await sql('alter table headrace_outcome_1 force row level security')
    const expectedText = 'row-level security on public.headrace_outcome_1'
    await expect(open(asRole)).rejects.toThrow(expectedText)
    await expect(using((one) => one.marker('none'), asRole)).rejects.toThrow(expectedText)
    expect(await problems(asRole)).toMatchObject([{ level: 'error', message: containing(expectedText) }, { name: 'schema' }])
    await sql(`create policy headrace on headrace_outcome_1 to ${role} using (true)`)
    expect(await visit(asRole)).toBe(2)
    await sql('alter table headrace_meta enable row level security, force row level security')
    await expect(migrate(asRole)).rejects.toThrow('row-level security on public.headrace_meta')
  })
})
