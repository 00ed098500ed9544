/** Tests that a migration of PostgreSQL applies to the very next batch or query, also if that batch has already begun. */
import pg from 'pg'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from '../../../test/support/tables.ts'
import { ConnectionPool } from '../../connections/postgres/connection-pool.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, defineApp, query, table } from '../../entries/index.ts'

const deferredKey = 'alter table child add foreign key (parent) references parent initially deferred'
const schema = `create table parent (id int primary key); create table child (id int primary key, parent int);
  create schema tenant; create table tenant.parent (id int)`
const trigger = (body: string, kind = 'trigger'): string =>
  `create function run() returns trigger language plpgsql as $$ begin ${body}; return null; end $$;
  create ${kind} run after insert on child for each row execute function run()`

async function start(isolation: 'read committed' | 'repeatable read', poolMax?: number) {
  let url = ''
  const { runExternal } = await openDatabase('postgres', schema, 'shop', async (given) => (url = given))
  const pool = new (class extends pg.Pool {})({ connectionString: url, max: poolMax })
  // Only the sessions of this pool find the tables.
  pool.on('connect', (client) => void client.query('set search_path = public'))
  if (poolMax !== undefined) await runExternal(`alter database ${new URL(url).pathname.slice(1)} set search_path = tenant`)
  afterTest(() => pool.end())
  const shop = postgres('shop', { ...(poolMax === undefined ? { url } : { pool }), isolation })
  const common = { input: z.string(), key: () => 'all', retries: 0, constraints: { '*': 'violation' } }
  const run = command('run', {
    ...common,
    databases: { shop },
    run: ({ input, databases }) => databases.shop.run({ sql: input, params: [] }).then(() => accept(null)),
  })
  const save = command('save', {
    ...common,
    databases: { shop },
    load: async () => null,
    decide: () => accept(null),
    async save(_state, accepted, { shop }) {
      await shop.insertMany(
        'child',
        accepted.map(({ input }) => ({ id: Number(input) })),
      )
    },
  })
  const tables = command('tables', {
    ...common,
    tables: { child: table<{ id: number }>(shop, 'child').key('id'), parent: table<{ id: number }>(shop, 'parent').key('id') },
    async run({ input, tables: { child, parent } }) {
      const previous = await parent.get(Number(input) - 1)
      child.insert({ id: Number(input) })
      return accept(previous?.id ?? null)
    },
  })
  const tenant = query('tenant', {
    input: z.int(),
    databases: { shop },
    async load(_, { shop }) {
      await shop.sql`select enter()`
      return (await shop.sql`select coalesce(current_setting('app.tenant', true), '') as tenant`)[0]?.['tenant']
    },
  })
  const commands = { run, save, tables }
  const app = await startForTest(
    defineApp({
      name: 'shop',
      commands: Object.values(commands),
      queries: [tenant],
      dataDir: temporaryFolder(),
      retryBaseMs: 1,
      handlerTimeoutMs: 10_000,
    }),
  )
  async function batch(form: keyof typeof commands, ...inputs: string[]): Promise<unknown[]> {
    const outcomes = await Promise.all(inputs.map((input) => app.submit(commands[form] as typeof run, input)))
    return outcomes.map((outcome) => (outcome.status === 'committed' ? outcome.result : outcome.code))
  }
  /** Commits the migration while the batch waits for its lock. */
  async function during(migration: string, ...commands: Parameters<typeof batch>): Promise<unknown[]> {
    await runExternal(`begin; lock table child in share mode; ${migration}`)
    const results = batch(...commands)
    const waiters = 'select from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'
    await vi.waitFor(async () => expect(await runExternal(waiters)).not.toEqual([]), { timeout: 20_000, interval: 2 })
    await runExternal('commit')
    return results
  }
  await batch('tables', '-1')
  return { batch, during, runExternal, readTenant: (input: number) => app.query(tenant, input) }
}

const missing = serverMissing('postgres')
describe.skipIf(missing !== null).each(['read committed', 'repeatable read'] as const)(
  `at %s${skipSuffix(missing)}`,
  { timeout: 60_000 },
  (isolation) => {
    it('checks a new deferred constraint after each SQL command', async () => {
      const { during } = await start(isolation)
      expect(await during(deferredKey, 'run', 'insert into child values (1, 1)', 'insert into parent values (1)')).toEqual([
        'violation',
        null,
      ])
    })

    it.each([
      ['trigger', trigger("perform set_config('search_path', 'tenant', true)")],
      ['default', "alter table child alter parent set default length(set_config('search_path', 'tenant', true))"],
    ])('keeps the setting of a new %s from the next SQL command', async (_, migration) => {
      const { during, runExternal } = await start(isolation)
      await during(migration, 'run', 'insert into child values (1)', 'insert into parent values (1)')
      expect(await runExternal('table public.parent')).toEqual([{ id: 1 }])
    })

    it('runs a new constraint trigger after each `save`', async () => {
      const { during } = await start(isolation)
      const migration = trigger(
        "if (select sum(id) from child) < -1 then raise check_violation using constraint = 'covered'; end if",
        'constraint trigger',
      )
      expect(await during(migration, 'save', '-5', '9')).toEqual(['violation', null])
    })

    it('shows a command with tables what a new trigger has written', async () => {
      const { during } = await start(isolation)
      expect(await during(trigger('insert into parent values (new.id)'), 'tables', '1', '2')).toEqual([null, 1])
    })

    it.each([
      ['run', 'insert into child values (1)'],
      ['tables', '1'],
    ] as const)('does not blame a single command for a migration (%s)', async (form, input) => {
      const { during } = await start(isolation)
      expect(await during(deferredKey, form, input)).toEqual([null])
    })

    it('does not run a batch again for a migration that changes no fact about triggers', async () => {
      const { during } = await start(isolation)
      const retries = collectEvents('headrace:retry')
      const migration = 'create table other (n int default 0 check (n < 9))'
      expect([await during(migration, 'run', 'insert into child values (1)'), retries]).toEqual([[null], []])
    })

    it("takes no facts from a command's input", async () => {
      const { batch, runExternal } = await start(isolation)
      await runExternal(trigger('perform new.note::uuid', 'constraint trigger').replace('for each', 'initially deferred for each'))
      await runExternal('alter table child add note text')
      for (const note of ['{"has_deferred":oops}', `{"has_deferred":false,"settings_version":"it's"}`])
        expect(await batch('run', `insert into child values (1, 1, $$${note}$$)`)).toEqual(['sql-failed'])
      expect(await batch('run', 'insert into parent values (1)')).toEqual([null])
    })

    it("needs no spare connection in the user's pool", async () => {
      const { during } = await start(isolation, 2)
      expect(await during(trigger('insert into parent values (new.id)'), 'tables', '1', '2')).toEqual([null, 1])
    })

    it('commits a command that truncates a table, and a command that writes it', async () => {
      const { batch, runExternal } = await start(isolation)
      await runExternal("create function empty() returns void language sql as 'truncate child'")
      expect(await Promise.all([batch('run', 'select empty()'), batch('tables', '1')])).toEqual([[null], [null]])
      expect(await runExternal('select id from child')).toEqual([{ id: 1 }])
    })

    it('commits a command that adds the first deferred constraint itself', async () => {
      const { batch, runExternal } = await start(isolation)
      await runExternal(`create function migrate() returns void language sql as '${deferredKey}'`)
      expect(await batch('run', 'select migrate()', 'insert into child values (1, 1)', 'insert into parent values (1)')).toEqual([
        null,
        'violation',
        null,
      ])
    })
  },
)

it.skipIf(missing !== null)(
  `a query does not lose the setting of a function that was just replaced${skipSuffix(missing)}`,
  { timeout: 60_000 },
  async () => {
    const { runExternal, readTenant } = await start('read committed')
    const define = (name: string, value: string) =>
      runExternal(`create or replace function ${name}() returns text language sql as $$ select ${value} $$`)
    await define('log_in', "'ann'")
    await define('enter', 'log_in()')
    expect(await readTenant(1)).toBe('')
    await define('log_in', "'bob'")
    expect(await readTenant(2)).toBe('')
    await define('log_in', "set_config('app.tenant', 'ann', true)")
    expect(await readTenant(3).catch((error) => (error.code === 'sql-conflict' ? readTenant(4) : error))).toBe('ann')
  },
)

it.skipIf(missing !== null)(
  `the check of the catalog uses the current credentials of the user's pool${skipSuffix(missing)}`,
  { timeout: 60_000 },
  async () => {
    let url = ''
    const { runExternal } = await openDatabase('postgres', schema, 'shop', async (given) => (url = given))
    const pool = new pg.Pool({ connectionString: `${url}_missing` })
    afterTest(() => pool.end())
    const copy = ConnectionPool.beside(pool, {
      name: 'shop',
      connectTimeoutMs: 20_000,
      types: pg.types,
      statementsMax: 0,
    })
    afterTest(() => copy.close())
    pool.options.connectionString = url
    ;(await copy.acquire()).release()
    expect(await runExternal('select from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()')).not.toEqual([])
  },
)
