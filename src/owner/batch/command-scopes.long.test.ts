/** Tests that neither the settings nor the deferred constraints of a command depend on the other commands of its batch. */
import { randomBytes } from 'node:crypto'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import type { Branch, ParticipantHandle } from '../../databases/participant-contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { serverMissing, startPgbouncer } from '../../../test/support/dev-servers/servers.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, type DatabaseHandle, defineApp, query, type ReadDatabase, reject, type Row, table } from '../../entries/index.ts'

async function migrated(handle: ParticipantHandle): Promise<ParticipantHandle> {
  const participant = await handle.connect()
  await participant.migrate()
  await participant.close()
  return handle
}

const steps = z.array(z.union([z.string(), z.tuple([z.string(), z.record(z.string(), z.union([z.string(), z.number()]))])]))
/** A step is a statement, or a table and a row to insert. A row with only `gone` deletes the row with that id. */
type Steps = z.infer<typeof steps>
const forms = ['run', 'tables', 'save'] as const

/** Runs the statements in order, and returns the first value of the last one. */
async function lastValue(shop: ReadDatabase, statements: Steps): Promise<unknown> {
  let rows: Row[] = []
  for (const sql of statements) rows = await shop.run({ sql: sql as string, params: [] })
  return Object.values(rows[0] ?? {})[0] ?? null
}

async function openShop(shop: DatabaseHandle, { withFile = false, tableNames = [] as string[] } = {}) {
  const file = sqlite('file', { schema: 'create table if not exists unused (id text primary key not null)' })
  const constraints = { covered: 'no-funds', '*_fkey': 'no-parent', 'FOREIGN KEY': 'no-parent', '*_key': 'taken' }
  const common = { input: steps, key: () => 'all', constraints, onDeadLetter: 'skip' } as const
  const run = command('run', {
    ...common,
    databases: { shop },
    async run({ input, databases: { shop } }) {
      let result: unknown = null
      for (const step of input) {
        if (typeof step === 'string') result = await lastValue(shop, [step])
        else if ('gone' in step[1]) await shop.deleteIn(step[0], 'id', [step[1]['gone'] as number])
        else await shop.insertMany(step[0], [step[1]])
      }
      return accept(result)
    },
  })
  const save = command('save', {
    ...common,
    databases: { shop },
    load: async () => null,
    decide: () => accept(null),
    async save(_state, accepted, { shop }) {
      for (const step of accepted.flatMap(({ input }) => input))
        await (typeof step === 'string' ? lastValue(shop, [step]) : shop.insertMany(step[0], [step[1]]))
    },
  })
  const tables = command('tables', {
    ...common,
    tables: Object.fromEntries(tableNames.map((name) => [name, table<Row>(shop, name).key('id')])),
    run({ input, tables }) {
      for (const [name, row] of input as Exclude<Steps[number], string>[]) {
        if ('gone' in row) tables[name]?.delete(row['gone'] as never)
        else tables[name]?.insert(row as never)
      }
      return accept(null)
    },
  })
  const other = command('other', { ...common, databases: { file }, run: () => accept() })
  const read = query('read', { input: steps, databases: { shop }, load: (input, { shop }) => lastValue(shop, input) })
  const commands = [run, save, ...(tableNames.length > 0 ? [tables] : []), ...(withFile ? [other] : [])]
  const app = await startForTest(
    defineApp({
      name: 'shop',
      commands,
      queries: [read],
      dataDir: temporaryFolder(),
      retryBaseMs: 1,
      retryMaxMs: 1,
      handlerTimeoutMs: 10_000,
    }),
  )
  const submit = async (form: (typeof forms)[number], input: Steps): Promise<unknown> => {
    const outcome = await app.submit({ run, save, tables }[form] as typeof run, input)
    return outcome.status === 'committed' ? outcome.result : outcome.code
  }
  return {
    submit,
    batch: (form: (typeof forms)[number], ...inputs: Steps[]) => Promise.all(inputs.map((input) => submit(form, input))),
    read: (...statements: string[]) => app.query(read, statements),
  }
}

const family = `create table parent (id int not null primary key);
  create table child (id int not null primary key, parent int references parent deferrable initially deferred)`

function defineForeignKeyTests(open: () => Promise<DatabaseHandle>, withFile: boolean): void {
  const parent = (id: number): Steps[number] => ['parent', { id }]
  const child = (id: number, parent: number): Steps[number] => ['child', { id, parent }]
  const start = async () => openShop(await open(), { withFile, tableNames: ['parent', 'child'] })

  it.each(['run', 'tables'] as const)('checks a deferred foreign key at the end of each command (%s)', async (form) => {
    const { batch } = await start()
    expect(await batch(form, [child(1, 1), parent(1)], [child(2, 2), parent(2)])).toEqual([null, null])
    expect(await batch(form, [child(3, 3)], [parent(3)], [child(4, 4), parent(4)])).toEqual(['no-parent', null, null])
    expect(await batch(form, [['parent', { gone: 1 }]], [['child', { gone: 1 }]])).toEqual(['no-parent', null])
    expect(await batch(form, [child(5, 5)], [['child', { gone: 5 }]])).toEqual(['no-parent', null])
  })

  it('checks a deferred foreign key after `save`, before the next kind of command', async () => {
    const { submit } = await start()
    expect(await Promise.all([submit('save', [child(1, 1)]), submit('run', [parent(1)])])).toEqual(['no-parent', null])
  })

  it.each(forms)('keeps commands with deferred foreign keys in one batch (%s)', async (form) => {
    const { batch, read } = await start()
    const [batches, retries] = [collectEvents('headrace:batch'), collectEvents('headrace:retry')]
    await batch(form, ...Array.from({ length: 20 }, (_, id) => [child(id, id), parent(id)]))
    expect([batches.length, retries.length, await read('select count(*) from child')]).toEqual([1, 0, 20])
  })
}

describe('on SQLite', { timeout: 60_000 }, () => {
  defineForeignKeyTests(async () => sqlite('shop', { schema: family }), false)
})

const noPostgres = serverMissing('postgres')
describe.skipIf(noPostgres !== null).each([false, true])(`on PostgreSQL, home is a file: %s${skipSuffix(noPostgres)}`, (withFile) => {
  const open = async (schema: string) => migrated(postgres('shop', { url: await newDatabase('postgres'), schema }))
  defineForeignKeyTests(() => open(family), withFile)

  const ledger = `create table entry (id int primary key, cents int);
    create function covered() returns trigger language plpgsql as $$ begin
      if (select sum(cents) from entry) < -coalesce(nullif(current_setting('app.credit', true), ''), '0')::int then
        raise check_violation using constraint = 'covered';
      end if;
      return null;
    end $$;
    create constraint trigger covered after insert on entry deferrable initially deferred for each row execute function covered();
    create table seat (id int primary key, place int unique deferrable initially immediate)`
  const entry = (id: number, cents: number): Steps[number] => ['entry', { id, cents }]

  it.each(forms)('refuses an overdraft that a later command covers (%s)', async (form) => {
    const { batch } = await openShop(await open(ledger), { withFile, tableNames: ['entry'] })
    expect(await batch(form, [entry(1, -50)], [entry(2, 80)], [entry(3, -90), entry(4, 10)])).toEqual(['no-funds', null, null])
  })

  it('refuses such an overdraft if `save` makes it through a trigger, and keeps other writes batched', async () => {
    const schema = `${ledger}; create table request (id int primary key, cents int);
      create table other (id int primary key, next int references other deferrable initially deferred);
      create function book() returns trigger language plpgsql as $$ begin insert into entry values (new.id, new.cents); return new; end $$;
      create trigger book after insert on request for each row execute function book()`
    const { batch } = await openShop(await open(schema), { withFile })
    // Only one `save` for both commands satisfies the foreign key.
    expect(await batch('save', [['other', { id: 1, next: 2 }]], [['other', { id: 2 }]])).toEqual([null, null])
    expect(await batch('save', [['request', { id: 1, cents: -50 }]], [['request', { id: 2, cents: 80 }]])).toEqual(['no-funds', null])
  })

  it('refuses such an overdraft if `save` makes it by reading a view', async () => {
    const shop =
      await open(`${ledger}; create function book(int) returns int language sql as 'insert into entry values ($1, $1) returning id';
      create view booked as select cents, book(cents) from (values (-50), (80)) as amounts (cents)`)
    const book = command('book', {
      input: z.number(),
      key: () => 'all',
      constraints: { covered: 'no-funds' },
      databases: { shop },
      load: async () => null,
      decide: () => accept(),
      async save(_state, accepted, { shop }) {
        for (const { input } of accepted) await shop.selectIn('booked', 'cents', [input], { lock: false })
      },
    })
    const app = await startForTest(defineApp({ name: 'shop', commands: [book], dataDir: temporaryFolder() }))
    expect(await Promise.all([app.submit(book, -50), app.submit(book, 80)])).toMatchObject([{ code: 'no-funds' }, { status: 'committed' }])
  })

  it("runs a deferred trigger under its command's settings, and keeps an immediate constraint immediate", async () => {
    const { batch } = await openShop(await open(ledger), { withFile })
    const credit = 'set local app.credit = 100'
    expect(await batch('run', [credit, entry(1, -50)], [credit, entry(2, -10)])).toEqual([null, null])
    const twice = ['insert into seat values (1, 1), (2, 1)', 'delete from seat']
    expect(await batch('run', [entry(3, 60)], twice, [entry(4, -1)])).toEqual([null, 'taken', 'no-funds'])
  })

  describe.each(['own', "user's"])('with the %s pool', (kind) => {
    async function openTenants() {
      const url = await newDatabase('postgres')
      const role = `member_${randomBytes(4).toString('hex')}`
      const schema = `create role ${role};
        create table note (text text, tenant text default nullif(current_setting('app.tenant', true), ''),
          region text default current_setting('app.region', true));
        alter table note enable row level security;
        create policy own on note using (tenant = current_setting('app.tenant', true));
        grant all on note to ${role};
        create function set_tenant(name text) returns text language sql
          as $$ select set_config('role', '${role}', false); select set_config('app.tenant', name, false) $$;
        create schema ann; create table ann.note (text int)`
      await migrated(postgres('shop', { url, schema }))
      const onConnect = (client: pg.ClientBase) => client.query("set app.region = 'eu'; set timezone = 'Asia/Tokyo'; set work_mem = '5MB'")
      const pool = new pg.Pool({ connectionString: url, max: 4, onConnect: onConnect as never }).on('error', () => {})
      afterTest(() => pool.end())
      const shop = await openShop(postgres('shop', kind === 'own' ? { url, readersMax: 2 } : { pool }), { withFile })
      return { ...shop, pool, role }
    }
    const note = (text: string | number): Steps[number] => ['note', { text }]
    const visible = "select string_agg(concat(text, ':', tenant), ' ' order by text) from note"
    const state = `select concat_ws(' ', current_user, current_setting('search_path'), current_setting('timezone'), current_setting('work_mem'),
      current_setting('statement_timeout'), current_setting('lock_timeout'), nullif(current_setting('app.tenant', true), ''))`

    it('applies the policies of each command, and of no other command', async () => {
      const { batch, submit, read, role } = await openTenants()
      const asBob = [`set local role ${role}`, "select set_config('app.tenant', 'bob', true)"]
      expect(await batch('run', ["select set_tenant('ann')", note('a'), visible], [note('g')], [...asBob, note('b'), visible])).toEqual([
        'a:ann',
        null,
        'b:bob',
      ])
      await Promise.all([submit('save', ["select set_tenant('ann')", note('c')]), submit('save', [note('d')]), submit('run', [note('h')])])
      expect(await read(visible)).toBe('a:ann b:bob c:ann d:ann g: h:')
    })

    it('restores the settings of Headrace and of the pool', async () => {
      const { batch, pool } = await openTenants()
      const changes = Object.entries({ search_path: 'ann', timezone: 'CET', work_mem: '9MB', statement_timeout: '7s', lock_timeout: '7s' })
      const change = [
        ...changes.map(([name, value]) => `select set_config('${name}', '${value}', false)`),
        "select public.set_tenant('ann')",
      ]
      const [before, during, after] = await batch('run', [state], [...change, state], [state], change)
      expect(during).toMatch(/^member_\w+ ann CET 9MB 7s 7s ann$/)
      expect([after, ...(await batch('run', [state]))]).toEqual([before, before])
      const sessions = await Promise.all([1, 2, 3, 4].map(() => pool.query(`${state} || current_setting('app.region') as state`)))
      for (const { rows } of sessions) expect(rows[0].state).toMatch(/^postgres "\$user", public Asia\/Tokyo 5MB 0 0eu$/)
    })

    it('finds a table in the search path of each command', async () => {
      const { batch, read } = await openTenants()
      const inAnn = ['set local search_path = ann', note(1), 'select * from note']
      const retries = collectEvents('headrace:retry')
      expect(await batch('run', inAnn, [note('x'), 'select * from note'], inAnn)).toEqual([1, 'x', 1])
      expect([retries, await read('select count(*) from ann.note')]).toEqual([[], 2])
    })

    it('shows each query its own settings, and no other query', async () => {
      const { batch, read } = await openTenants()
      await batch('run', ["select set_tenant('ann')", note('a')], ["select set_tenant('bob')", note('b')])
      const before = await read(state)
      const tenants = ['ann', 'bob', 'ann', 'bob', 'ann', 'bob']
      expect(await Promise.all(tenants.map((name) => read(`select set_tenant('${name}')`, visible)))).toEqual(
        tenants.map((name) => `${name[0]}:${name}`),
      )
      await expect(read("select set_tenant('ann')", 'delete from note')).rejects.toMatchObject({ code: 'statement-refused' })
      expect(await Promise.all(tenants.map(() => read(state)))).toEqual(tenants.map(() => before))
    })
  })
})

describe.skipIf(noPostgres !== null)(`settings on PostgreSQL${skipSuffix(noPostgres)}`, { timeout: 60_000 }, () => {
  const open = async (schema: string, readersMax = 1) =>
    migrated(postgres('shop', { url: await newDatabase('postgres'), schema, readersMax }))
  const tenant = "select current_setting('app.tenant', true)"
  const functions = `create table note (id int primary key); insert into note values (1);
    create schema ann; create table ann.note (id text primary key); insert into ann.note values ('a');
    create function set_tenant(name text) returns text language sql as $$ select set_config('app.tenant', name, false) $$;
    create function "Log in"(name text) returns text language sql begin atomic select set_tenant(name); end`

  async function load(shop: DatabaseHandle, run: (shop: ReadDatabase, nested: () => Promise<unknown>) => Promise<unknown>) {
    const common = { input: z.null(), databases: { shop } }
    const inner = query('inner', { ...common, load: (_, { shop }) => lastValue(shop, [tenant]) })
    const outer = query('outer', { ...common, load: (_, { shop }): Promise<unknown> => run(shop, () => app.query(inner, null)) })
    const unused = command('unused', { ...common, key: () => 'all', run: () => accept() })
    const app = await startForTest(defineApp({ name: 'shop', commands: [unused], queries: [inner, outer], dataDir: temporaryFolder() }))
    return app.query(outer, null)
  }

  const billing = `create table signup (id int primary key); create table bill (id int, total int); create table line (id int, cents int);
    create function bill() returns trigger language plpgsql as $$ begin
      insert into bill values (new.id, 0); insert into line values (new.id, 100); return null;
    end $$;
    create function add_up() returns trigger language plpgsql as $$ begin
      update bill set total = (select coalesce(sum(cents), 0) from line where id = new.id) where id = new.id; return null;
    end $$;
    create constraint trigger bill after insert on signup initially deferred for each row execute function bill();
    create constraint trigger add_up after insert on bill initially deferred for each row execute function add_up()`

  it.each([
    ['run', false],
    ['tables', false],
    ['run', true],
    ['tables', true],
  ] as const)('fires a deferred trigger only after the one that has caused it (%s, other home: %s)', async (form, withFile) => {
    const { batch, read } = await openShop(await open(billing), { tableNames: ['signup'], withFile })
    expect(await batch(form, ...[1, 2, 3].map((id): Steps => [['signup', { id }]]))).toEqual([null, null, null])
    expect(await read('select count(*) from bill where total = 100')).toBe(3)
  })

  it('notices such a trigger on a partition, which is marked as internal before PostgreSQL 15', async () => {
    const partitioned = billing.replace('total int);', 'total int) partition by list (id); create table part partition of bill default;')
    const { submit, read } = await openShop(
      await open(`${partitioned}; update pg_trigger set tgisinternal = true where tgrelid = 'part'::regclass`),
    )
    await submit('run', [['signup', { id: 1 }]])
    expect(await read('select total from bill')).toBe(100)
  })

  it('notices such triggers at once after a migration', async () => {
    const shop = await open(family)
    const { submit, read } = await openShop(shop)
    await submit('run', [['parent', { id: 1 }]])
    const client = new pg.Client(String(shop.options['url']))
    await client.connect()
    await client.query(billing)
    await client.end()
    await submit('run', [['signup', { id: 1 }]])
    expect(await read('select total from bill')).toBe(100)
  })

  it('refuses such triggers if a function has deferred them', async () => {
    const defer = "create function defer() returns void language plpgsql as 'begin set constraints all deferred; end'"
    const { submit } = await openShop(await open(`${billing.replaceAll('initially deferred', 'deferrable')}; ${defer}`))
    expect(await submit('run', ['select defer()', ['signup', { id: 1 }]])).toBe('sql-failed')
  })

  it('refuses such triggers if one may read an id from their undone first run', async () => {
    const { submit } = await openShop(await open(`${billing}; create function peek() returns bigint language sql as 'select lastval()'`))
    expect(await submit('run', [['signup', { id: 1 }]])).toBe('sql-failed')
  })

  it('keeps an immediate trigger immediate when the commit fires such triggers', async () => {
    const schema = `${billing}; create table seen (lines int);
      create function look() returns trigger language plpgsql as $$ begin insert into seen select count(*) from line; return null; end $$;
      create constraint trigger look after insert on bill deferrable for each row execute function look()`
    const { submit, read } = await openShop(await open(schema))
    await submit('run', [['signup', { id: 1 }]])
    expect(await read('select lines from seen')).toBe(0)
  })

  it('gives a deferred trigger that catches errors no false violation', async () => {
    const schema = `${family}; create table signup (id int primary key);
      create function adopt() returns trigger language plpgsql as $$ begin
        insert into child values (new.id, new.id); insert into parent values (new.id); return null;
      exception when others then return null; end $$;
      create constraint trigger adopt after insert on signup initially deferred for each row execute function adopt()`
    const { batch, read } = await openShop(await open(schema))
    await batch('run', [['signup', { id: 1 }]], [['signup', { id: 2 }]])
    expect(await read('select count(*) from child')).toBe(2)
  })

  it('refuses such triggers in a command with a setting', async () => {
    const { batch } = await openShop(await open(billing))
    const [signup, setting]: [Steps[number], string] = [['signup', { id: 1 }], "set local app.tenant = 'a'"]
    expect(await batch('run', [setting, signup])).toEqual(['sql-failed'])
    expect(await batch('run', ['select pg_sleep(0)', signup, 'select 1'], [setting, 'select 2'])).toEqual([1, 2])
  })

  it.each(['run', 'tables'] as const)("defers the constraints of a deferred trigger's own writes (%s)", async (form) => {
    const schema = `${family}; create table signup (id int primary key);
      create function adopt() returns trigger language plpgsql as $$ begin
        insert into child values (new.id, new.id); insert into parent select new.id where new.id < 9; return null;
      end $$;
      create constraint trigger adopt after insert on signup initially deferred for each row execute function adopt()`
    const { batch, read } = await openShop(await open(schema), { tableNames: ['signup'] })
    const signup = (id: number): Steps => [['signup', { id }]]
    expect([...(await batch(form, signup(1))), ...(await batch(form, signup(2), signup(9), signup(3)))]).toEqual([
      null,
      null,
      'no-parent',
      null,
    ])
    expect(await read('select count(*) from child')).toBe(3)
  })

  it.each([
    ['run', 'if not exists line (cents int) on commit drop'],
    ['run', 'line (cents int) on commit drop'],
    ['tables', 'if not exists line (cents int) on commit delete rows'],
    ['save', 'if not exists line (cents int, id int primary key default 1) on commit delete rows'],
  ] as const)('keeps the rows of a temporary table from the next command (%s, %s)', async (form, definition) => {
    const schema = `create table invoice (id int primary key, total int);
      create function add_up() returns trigger language plpgsql as $$ begin
        create temporary table ${definition}; insert into line values (new.id); select sum(cents) into new.total from line; return new;
      end $$;
      create trigger add_up before insert on invoice for each row execute function add_up()`
    const { batch, read } = await openShop(await open(schema), { tableNames: ['invoice'] })
    expect(await batch(form, ...[1, 10, 100].map((id): Steps => [['invoice', { id }]]))).toEqual([null, null, null])
    expect(await read("select string_agg(total::text, ' ' order by id) from invoice")).toBe('1 10 100')
  })

  it('keeps a setting that a view makes from the next query', async () => {
    const shop = await open(`${functions}; create view login as select set_tenant('ann')`)
    expect(await load(shop, (shop, nested) => lastValue(shop, ['select * from login']).then(nested))).toBe('')
  })

  it.each([
    ["md5('ann')", null],
    ["set_tenant('ann')", 'ann'],
    [`"Log in" /* quoted */ ('ann')`, 'ann'],
  ])('holds no connection between the reads of a query that calls %s', async (call, expected) => {
    const seen = await load(await open(functions), async (shop, nested) => {
      await lastValue(shop, [`select ${call}`])
      return [(await nested()) || null, await lastValue(shop, [tenant])]
    })
    expect(seen).toEqual([null, expected])
  })

  it('does not run a function again that only tunes its own execution', async () => {
    const report = `create function report() returns int language plpgsql as $$ begin set local work_mem = '71MB'; return 1; end $$`
    const seen = await load(await open(report), async (shop) => {
      await lastValue(shop, ['select report()'])
      return lastValue(shop, ["select current_setting('work_mem')"])
    })
    expect(seen).toBe('4MB')
  })

  it('runs the reads of a query in parallel if they change no setting', async () => {
    const untilSeen = `create function until_seen(own int, other int) returns boolean language plpgsql as $$ begin
      perform pg_advisory_lock(own);
      while not exists (select from pg_locks where locktype = 'advisory' and objid = other) loop perform pg_sleep(0.01); end loop;
      return true; end $$`
    const both = (shop: ReadDatabase) => Promise.all(['71, 72', '72, 71'].map((keys) => lastValue(shop, [`select until_seen(${keys})`])))
    expect(await load(await open(untilSeen, 2), both)).toEqual([true, true])
  })

  it("applies a query's settings in the order of its calls, except for those that failed", async () => {
    const seen = await load(await open(functions, 2), async (shop) => {
      await shop.sql`select set_tenant('bob'), 1 / 0`.catch(() => null)
      const [before, , during, , rows] = await Promise.all([
        lastValue(shop, [tenant]),
        shop.sql`select set_tenant('ann')`,
        lastValue(shop, [tenant]),
        shop.sql`set local search_path = ann`,
        shop.selectIn('note', 'id', ['a']),
      ])
      return [before || null, during, rows]
    })
    expect(seen).toEqual([null, 'ann', [{ id: 'a' }]])
  })

  it.each([
    ["execute format('set app.tenant = %L', 'ann')", 'app.tenant'],
    ['set search_path = ann, public', 'search_path'],
    ["set time zone 'CET'", 'timezone'],
    ["if true then set work_mem to '9MB'; end if", 'work_mem'],
  ])('undoes a trigger that runs %s', async (statement, name) => {
    const { batch } = await openShop(
      await open(`create table login (id int);
        create function log_in() returns trigger language plpgsql as $$ begin ${statement}; return new; end $$;
        create trigger log_in after insert on login for each row execute function log_in()`),
    )
    const get = [`select coalesce(current_setting('${name}', true), '')`]
    const [before, , after] = await batch('run', get, [['login', { id: 1 }]], get)
    expect([after, ...(await batch('run', get))]).toEqual([before, before])
  })

  it('reads a literal timestamp in the time zone of each command', async () => {
    const { submit } = await openShop(await open('select 1'))
    const hours = []
    for (const zone of ['UTC', 'UTC', 'Asia/Tokyo', 'Asia/Tokyo', 'Europe/Berlin', 'UTC'])
      hours.push(
        await submit('run', [`set local timezone = '${zone}'`, "select extract(epoch from timestamptz '1970-01-01 09:00')::int / 3600"]),
      )
    expect(hours).toEqual([9, 9, 0, 0, 8, 9])
  })

  it('keeps an immediate constraint immediate after a function has deferred it', async () => {
    const { batch } = await openShop(
      await open(`${family.replace('initially deferred', 'initially immediate')};
        create function defer_all() returns int language plpgsql as $$ begin set constraints all deferred; return 1; end $$`),
    )
    const childFirst = ['insert into child values (1, 1)', 'insert into parent values (1)']
    expect(await batch('run', ['select defer_all()'], childFirst, ['select defer_all()', ...childFirst])).toEqual([1, 'no-parent', null])
  })
})

const noPooler = noPostgres ?? serverMissing('pgbouncer')
it.skipIf(noPooler !== null)(`leaves no setting in the session of a pooler${skipSuffix(noPooler)}`, { timeout: 60_000 }, async () => {
  const url = await newDatabase('postgres')
  await migrated(postgres('shop', { url }))
  const pooler = await startPgbouncer({ postgresUrl: url, sessionsMax: 1 })
  afterTest(() => pooler.stop())
  const { batch, read } = await openShop(postgres('shop', { url: pooler.url }))
  const [set, get] = ["select set_config('app.tenant', 'ann', false)", "select current_setting('app.tenant')"]
  expect(await batch('run', [set, get], [get], [set, get])).toEqual(['ann', '', 'ann'])
  expect([await read(get), await read(set, get), await read(get)]).toEqual(['', 'ann', ''])
})

const noMariadb = serverMissing('mariadb')
describe.skipIf(noMariadb !== null)(`on MariaDB${skipSuffix(noMariadb)}`, { timeout: 60_000 }, () => {
  it('clears the user variables of a command and of a query', async () => {
    const { batch, read } = await openShop(await migrated(mysql('shop', { url: await newDatabase('mariadb') })))
    const set = ["select @tenant := 'ann'", "select concat(@tenant, '@x')"]
    expect(await batch('run', set, ['select @tenant'], set)).toEqual(['ann@x', null, 'ann@x'])
    expect(await batch('run', ['select @tenant'])).toEqual([null])
    expect(await batch('run', [...set, 'select nothing'], ['select @tenant'])).toEqual(['sql-failed', null])
    await expect(read(...set)).rejects.toThrow('@tenant does not keep its value')
    expect(await Promise.all([1, 2, 3, 4].map(() => read('select @tenant')))).toEqual([null, null, null, null])
  })

  /** A trigger gives a note without `who` the last `who` of its session. The first insert of note 99 fails. */
  async function openNotes() {
    const schema = `create table note (id int primary key, who text, seen text); create table plain (id int primary key);
      create trigger remember before insert on note for each row begin
        set new.seen = (@who := coalesce(new.who, @who));
        if new.id = 99 and is_free_lock(database()) then do get_lock(database(), 0); signal sqlstate '45000'; end if;
      end`
    const handle = await migrated(mysql('shop', { url: await newDatabase('mariadb'), schema }))
    const { batch, read } = await openShop(handle, { tableNames: ['note', 'plain'] })
    return { batch, signedIds: () => read("select group_concat(id order by id) from note where seen = 'ann'") }
  }
  const unsigned = (id: number): Steps => [['note', { id }]]
  const signed = (id: number): Steps => [['note', { id, who: 'ann' }], ...unsigned(id + 1)]

  it.each(['tables', 'run'] as const)('clears the user variables that a trigger assigns (%s)', async (form) => {
    const { batch, signedIds } = await openNotes()
    await batch(form, signed(1), unsigned(3), signed(4), unsigned(6), signed(7))
    await batch(form, unsigned(9))
    expect(await signedIds()).toBe('1,2,4,5,7,8')
  })

  it.each<[string, Steps[], string]>([
    ['has assigned one', [signed(1)], '1,2,5,6'],
    ['has assigned none', [unsigned(1), [['plain', { id: 1 }]]], '5,6'],
  ])('keeps user variables apart if a shared round trip is repeated, after a command that %s', async (_, first, expected) => {
    const { batch, signedIds } = await openNotes()
    expect(new Set(await batch('tables', ...first, unsigned(4), signed(5), signed(98)))).toEqual(new Set([null]))
    expect(await signedIds()).toBe(`${expected},98,99`)
  })
})

it.skipIf(noPostgres !== null)(
  `treats a view's other writes like a command's own${skipSuffix(noPostgres)}`,
  { timeout: 60_000 },
  async () => {
    const schema = `create table parent (id int primary key); create table log as select 1 as n;
    create table child (id int references parent deferrable initially deferred);
    create function drain() returns void language sql as 'truncate log'; create view drained as select 1 from drain();
    select lo_create(7); create function unlink() returns int stable language sql as 'select lo_unlink(7)';
    create view unlinked as select unlink();
    create function adopt() returns int language sql as 'insert into child values (1) returning id'; create view adopted as select adopt()`
    const shop = await migrated(postgres('shop', { url: await newDatabase('postgres'), schema }))
    const { batch, read } = await openShop(shop, { withFile: true })
    await batch('run', ['select * from drained'])
    await batch('run', ['select * from unlinked'])
    expect([await read('select count(*) from log'), await read('select count(*) from pg_largeobject_metadata')]).toEqual([0, 0])
    expect(await batch('run', ['select * from adopted'], ['insert into parent values (1)'])).toEqual(['no-parent', null])
  },
)

it.skipIf(noPostgres !== null)(`resets a view's setting from before a savepoint that is rolled back${skipSuffix(noPostgres)}`, async () => {
  const schema = "create view login as select set_config('app.tenant', 'ann', false)"
  const participant = await (await migrated(postgres('shop', { url: await newDatabase('postgres'), schema, poolMax: 1 }))).connect()
  afterTest(() => participant.close())
  const transact = async (...steps: ((branch: Branch) => Promise<unknown>)[]): Promise<unknown> => {
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    let result: unknown
    for (const step of steps) result = await step(branch)
    await branch.commit()
    return result
  }
  await transact(
    (branch) => branch.database.sql`table login`,
    (branch) => branch.savepoint(),
    (branch) => branch.rollbackToSavepoint(),
  )
  expect(await transact(({ database }) => lastValue(database, ["select current_setting('app.tenant')"]))).toBe('')
})

const takeFunctions = {
  postgres: "create function take() returns int language sql as 'update counter set n = n + 1 returning n'",
  mariadb: 'create function take() returns int begin update counter set n = n + 1; return (select n from counter); end',
}
for (const [engine, open, missing] of [
  ['postgres', postgres, noPostgres],
  ['mariadb', mysql, noMariadb],
] as const) {
  it.skipIf(missing !== null)(
    `runs a view's function for no command while it waits for a locked row: ${engine}${skipSuffix(missing)}`,
    { timeout: 60_000 },
    async () => {
      const schema = `create table counter (n int); insert into counter values (0); ${takeFunctions[engine]};
      create table item (id int primary key); insert into item values (1); create view ticket as select id, take() as n from item`
      const shop = await migrated(open('shop', { url: await newDatabase(engine), schema }))
      const other = await shop.connect()
      afterTest(() => other.close())
      const holder = await other.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
      await holder.database.sql`select * from item for update`
      const look = command('look', {
        input: z.null(),
        key: () => 'all',
        databases: { shop },
        async run({ databases }) {
          try {
            await databases.shop.selectIn('ticket', 'id', [1])
          } finally {
            await holder.abort()
          }
          return reject('no')
        },
      })
      const app = await startForTest(defineApp({ name: 'shop', commands: [look], dataDir: temporaryFolder(), handlerTimeoutMs: 1_200 }))
      expect(await app.submit(look, null)).toMatchObject({ code: 'no' })
      expect(await other.reader.sql`select n from counter`).toEqual([{ n: 0 }])
    },
  )

  it.skipIf(missing !== null)(
    `commits once what a view's function writes: ${engine}${skipSuffix(missing)}`,
    { timeout: 60_000 },
    async () => {
      // A FLOAT makes Headrace read the view a second time on MySQL.
      const schema = `create table counter (n int); insert into counter values (0); ${takeFunctions[engine]};
      create table rate (share float); insert into rate values (0.5); create view ticket as select take() as n, share from rate`
      const { submit, read } = await openShop(await migrated(open('shop', { url: await newDatabase(engine), schema })), { withFile: true })
      const take = () => submit('run', ['select * from ticket'])
      expect([await take(), await take(), await read('select n from counter')]).toEqual([1, 2, 2])
    },
  )
}
