/** Tests writes that reach a live table by a way that the command does not name. */
import { expect, onTestFinished, test, vi } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type Engine, openDatabase, type Step } from '../../../test/support/tables.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, type Decision, defineApp, query, table } from '../../entries/index.ts'

/** The query reads the table `live`, and the command writes `origin`, or `live` if there is no such table. */
async function start(engine: Engine, schema: string, { writes = undefined as string[] | undefined, ownHost = '', where = {} } = {}) {
  const { handle, runExternal } = await openDatabase(engine, schema)
  const steps: Step[] = []
  const origin = table<{ id: number }>(handle, schema.includes('origin') ? 'origin' : 'live')
  const write = command('write', {
    input: z.int(),
    key: () => 'all',
    tables: { origin: schema.includes('view origin') ? origin : origin.key('id') },
    writes: writes?.map((name) => table(handle, name)),
    run: async ({ input, tables }) => ((await steps[input]?.(tables, null)) as Decision | undefined) ?? accept(),
  })
  const url = `${handle.options['url']}?application_name=reports`.replace('127.0.0.1', ownHost)
  const database = ownHost === '' ? handle : postgres('reports', { url })
  const tables = { live: table<{ id: number }>(database, 'live').key('id') }
  const all = query('all', { input: z.null(), tables, live: 'public', load: (_, { live }) => live.find(where, { limit: 9 }) })
  const app = await startForTest(defineApp({ name: 'hidden', dataDir: temporaryFolder(), commands: [write], queries: [all] }))
  const apply = async (step: Step) => expect((await app.submit(write, steps.push(step) - 1)).status).toBe('committed')
  return {
    runExternal,
    apply,
    async expectSeen(step: Step) {
      const before = await app.query(all, null)
      await apply(step)
      expect(await app.query(all, null)).not.toEqual(before)
    },
  }
}

const live = 'create table live (id integer primary key not null)'
const origin = 'create table origin (id integer primary key not null)'
const insert: Step = ({ origin }) => origin.insert({ id: 5 })

test.each([
  [
    'a trigger that truncates',
    'postgres',
    `${live}; ${origin}; insert into live values (1);
    create function f() returns trigger language plpgsql as $$ begin truncate live; return new; end $$;
    create trigger f after insert on origin for each row execute function f()`,
    {},
    insert,
  ],
  ['an insert into a view', 'postgres', `${live}; create view origin as select id from live`, { writes: [] }, insert],
  ['another handle of the database', 'postgres', live, { ownHost: '127.0.0.1' }, insert],
  ['a handle with another host name', 'postgres', live, { ownHost: 'localhost' }, insert],
  [
    'the cascade of ON CONFLICT REPLACE',
    'sqlite',
    `create table origin (id integer primary key not null, code text unique on conflict replace default 'a');
    create table live (id integer primary key not null references origin on delete cascade);
    insert into origin (id) values (1); insert into live values (1)`,
    { writes: [] },
    insert,
  ],
  [
    'the cascade of an update of a table with ON CONFLICT REPLACE',
    'sqlite',
    `create table origin (id integer primary key not null, code text unique on conflict replace);
    create table live (id integer primary key not null, code text references origin (code) on update cascade);
    insert into origin values (1, 'a'); insert into live values (1, 'a')`,
    { writes: [] },
    (({ origin }) => origin.update(1, { code: 'b' })) as Step,
  ],
  [
    'the cascade of an update of a listed table',
    'sqlite',
    `${origin}; create table parent (id integer primary key not null);
    create table live (id integer primary key not null references parent on update cascade);
    create trigger moves after insert on origin begin update parent set id = 2; end;
    insert into parent values (1); insert into live values (1)`,
    { writes: ['parent'] },
    insert,
  ],
  [
    'a cascade through the table of the deleted row',
    'mariadb',
    `create table origin (id int primary key, boss int, key (boss), foreign key (boss) references origin (id) on delete set null);
    create table live (id int primary key, boss int, foreign key (boss) references origin (boss) on update cascade);
    insert into origin values (1, null), (2, 1); insert into live values (1, 1)`,
    {},
    (({ origin }) => origin.delete(1)) as Step,
  ],
] as const)('%s invalidates the result', async (_, engine, schema, options, step) => {
  await (await start(engine, schema, options as object)).expectSeen(step)
})

test('so does a write to a partition that was attached while the app runs', async () => {
  const { apply, runExternal, expectSeen } = await start('postgres', `${live} partition by range (id); ${origin}`)
  await apply(({ origin }) => origin.insert({ id: 1 }))
  await runExternal('alter table live attach partition origin for values from (0) to (9)')
  await expectSeen(insert)
})

test('so does a cascade that was added while the app was idle', async () => {
  const { apply, runExternal, expectSeen } = await start('mariadb', `${live}; ${origin}; insert into live values (5)`)
  await apply(insert)
  await runExternal('alter table live add foreign key (id) references origin (id) on delete cascade')
  const now = performance.now.bind(performance)
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + 70_000)
  onTestFinished(() => clock.mockRestore())
  await expectSeen(({ origin }) => origin.delete(5))
})

test('so does a write after the collation of a column has changed', async () => {
  const name = (collation: string): string => `name varchar(9) character set utf8mb4 collate utf8mb4_${collation}`
  const schema = `create table live (id int primary key, ${name('bin')}, key (name))`
  const { runExternal, expectSeen } = await start('mariadb', schema, { where: { name: 'Ann' } })
  await expectSeen(({ origin }) => origin.insert({ id: 1, name: 'Ann' }))
  await runExternal(`alter table live modify ${name('general_ci')}`)
  await expectSeen(({ origin }) => origin.insert({ id: 2, name: 'Ann' }))
})

test("another program's lock on a live table does not stop the commands on other tables", async () => {
  const { apply, runExternal } = await start('postgres', `${live}; alter table live add check (id > 0); ${origin}`)
  await runExternal('begin; lock table live')
  await apply(insert)
  await runExternal('commit')
})
