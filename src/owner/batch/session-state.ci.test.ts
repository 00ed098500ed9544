/** Tests that a command cannot read what earlier commands have left in its session: their last id, cursors or temporary tables. */
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { onlyOn, serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { kyselyFor } from '../../entries/kysely.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, type DatabaseHandle, defineApp, type ReadDatabase, type Row, reject, table } from '../../entries/index.ts'

const noMariadb = serverMissing('mariadb')
const tables = (key: string) => `create table cart (id ${key} primary key, name varchar(9) unique);
  create table line (name varchar(9) primary key, n int)`
const schemas = {
  sqlite: `${tables('integer')} without rowid;
    create trigger link after insert on line begin update line set n = last_insert_rowid() where name = new.name; end`,
  mariadb: `${tables('int auto_increment')}; create trigger link before insert on line for each row set new.n = last_insert_id()`,
  postgres: `${tables('serial')}; create function link() returns trigger language plpgsql as $$ begin
      new.n := lastval(); return new; exception when object_not_in_prerequisite_state then new.n := 0; return new; end $$;
    create trigger link before insert on line for each row execute function link()`,
}

const firstValue = async (database: ReadDatabase, sql: string) => Object.values((await database.run({ sql, params: [] }))[0] ?? {})[0]
/** Returns a handler that runs the statements, and accepts with the first value of the last one. */
const running =
  (...statements: string[]): Step =>
  async (_, { databases: { database } }) => {
    let value: unknown
    for (const sql of statements) value = await firstValue(database, sql)
    return accept(value ?? null)
  }
const addCart = (name: string) => `insert into cart (name) values ('${name}')`

/** With `isOwnPool`, the app gets a pool of the user's. A MySQL pool then takes one statement at a time. */
async function start(engine: Engine, schema: string, isOwnPool = false) {
  let url = ''
  const database = await openDatabase(engine, schema, 'shop', async (given) => (url = given))
  let { handle } = database
  if (isOwnPool) {
    const pool = engine === 'postgres' ? new pg.Pool({ connectionString: url }) : createPool(url)
    afterTest(() => pool.end())
    handle = (engine === 'postgres' ? postgres : mysql)('shop', { pool: pool as never }) as DatabaseHandle
  }
  const shop = await startSteps({ cart: table(handle, 'cart'), line: table(handle, 'line') }, engine === 'postgres' ? { home: handle } : {})
  return { ...shop, ...database, handle }
}

async function connect(handle: DatabaseHandle) {
  const participant = await (handle as ReturnType<typeof postgres>).connect()
  afterTest(() => participant.close())
  return participant
}

for (const [engine, isOwnPool] of [['sqlite'], ['mariadb', false], ['mariadb', true], ['postgres', false], ['postgres', true]] as const) {
  const missing = engine === 'sqlite' ? null : serverMissing(engine)
  describe.skipIf(missing !== null)(`on ${engine}, with the user's pool: ${isOwnPool}${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
    it("gives a trigger no other command's last id", async () => {
      const shop = await start(engine, schemas[engine], isOwnPool)
      const cart =
        (name: string): Step =>
        ({ cart }) =>
          cart.insert({ name })
      const line =
        (name: string): Step =>
        ({ line }) =>
          line.insert({ name })
      const both: Step = ({ cart, line }) => cart.insert({ name: 'own' }) ?? line.insert({ name: 'own' })
      await shop.batch(cart('a'), line('a'), cart('b'), line('b'), both, line('c'), cart('d'), line('d'), cart('e'))
      await shop.batch(line('e'))
      expect(await shop.runExternal('select name, n from line where n <> 0')).toEqual([{ name: 'own', n: 3 }])
      expect(await shop.runExternal('select name from line')).toHaveLength(6)
    })

    it("gives a statement no other command's last id", async () => {
      const shop = await start(engine, tables({ sqlite: 'integer', mariadb: 'int auto_increment', postgres: 'serial' }[engine]), isOwnPool)
      const last = `select ${{ sqlite: 'last_insert_rowid', mariadb: 'last_insert_id', postgres: 'lastval' }[engine]}()`
      const none = engine === 'postgres' ? expect.stringMatching(/lastval is not yet defined/) : 0
      const rejecting: Step = async (...given) => (await running(addCart('gone'))(...given)) && reject('no')
      const withoutId = running("update cart set name = 'a' where name = 'a'", last)
      expect(await shop.alone(running(addCart('a')), withoutId, rejecting, running(last))).toEqual([null, none, 'no', none])
      const [own] = await shop.alone(running(addCart('own'), last))
      expect(await shop.runExternal("select id from cart where name = 'own'")).toEqual([{ id: own }])
      expect(await shop.alone(running(last))).toEqual([none])
    })
  })
}

it.for([
  ['sqlite', 'select changes()', 0],
  ['mariadb', 'select found_rows()', 1],
  ['mariadb', 'show warnings', null],
] as const)("describes no other command's statement on %s: %s", { timeout: 60_000 }, async ([engine, sql, expected], context) => {
  context.skip(engine === 'mariadb' && noMariadb !== null, noMariadb ?? '')
  const shop = await start(engine, `${tables('integer')}; insert into cart values (1, 'a'), (2, 'b')`)
  const earlier = engine === 'sqlite' ? 'update cart set name = name' : 'select cast(name as signed) from cart'
  expect((await shop.alone(running(earlier), running(sql)))[1]).toBe(expected)
})

const noPostgres = serverMissing('postgres')
describe.skipIf(noPostgres !== null)(`on PostgreSQL${skipSuffix(noPostgres)}`, { timeout: 60_000 }, () => {
  it('does not reject a command for the last id of an earlier batch', async () => {
    const shop = await start('postgres', tables('serial'))
    await shop.alone(running(addCart('a')))
    const peek: Step = async (_, { databases: { database } }) => {
      await database.sql`select 1`
      return reject(`saw-${await firstValue(database, 'select lastval()')}`)
    }
    expect(await shop.alone(peek)).toEqual([expect.stringMatching(/lastval is not yet defined/)])
  })

  it.each([
    ["create function peek() returns bigint language sql as 'select lastval()'", 'select peek()'],
    ['create view peek as select lastval()', 'select * from peek'],
  ])('notices a new reader of the last id: %s', async (migration, read) => {
    const { handle: shop, runExternal } = await openDatabase('postgres', tables('serial'))
    const run = command('run', {
      input: z.string(),
      key: () => 'all',
      databases: { shop },
      retries: 0,
      run: async ({ input, databases }) => accept((await firstValue(databases.shop, input)) ?? null),
    })
    const app = await startForTest(defineApp({ name: 'shop', home: shop, commands: [run], dataDir: temporaryFolder() }))
    await app.submit(run, addCart('a'))
    await runExternal(migration)
    expect(await app.submit(run, read)).toMatchObject({ status: 'failed', code: 'sql-failed' })
  })

  it('keeps the cached numbers of a sequence while nothing reads the last id', async () => {
    const unrelated = "create function unrelated(lastValue int) returns int language sql as 'select lastValue'"
    const shop = await start('postgres', `${tables('serial')}; alter sequence cart_id_seq cache 100; ${unrelated}`)
    expect(await shop.alone(...['a', 'b', 'c'].map((name) => running(`${addCart(name)} returning id`)))).toEqual([1, 2, 3])
  })

  it("gives a query no last id from the user's pool", async () => {
    let url = ''
    await openDatabase('postgres', tables('serial'), 'shop', async (given) => (url = given))
    const pool = new pg.Pool({ connectionString: url, max: 1 })
    afterTest(() => pool.end())
    const participant = await connect(postgres('shop', { pool }))
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 10_000 })
    await firstValue(branch.database, addCart('a'))
    await branch.commit()
    await pool.query("create function peek() returns bigint language sql as 'select lastval()'")
    await expect(participant.reader.sql`select peek()`).rejects.toThrow(/lastval is not yet defined/)
    await expect(participant.reader.sql`select lastval()`).rejects.toThrow(/lastval is not yet defined/)
  })

  it.each([
    ['open hits for select who'],
    ["execute format('declare hits cursor with hold for select %L', who)"],
    ['create temp table scratch as select who; open hits for select * from scratch'],
  ])('gives each command its own cursor: %s', async (body) => {
    const shop = await start(
      'postgres',
      `${tables('int')}; create function search(who text) returns void language plpgsql as $$ declare hits refcursor := 'hits'; begin ${body}; end $$`,
    )
    const searches = ['ann', 'bob'].map((who) => running(`select search('${who}')`, 'fetch all from hits'))
    expect([...(await shop.alone(...searches)), ...(await shop.alone(...searches))]).toEqual(['ann', 'bob', 'ann', 'bob'])
  })

  it('keeps a temporary function from the next command', async () => {
    const shop = await start('postgres', tables('int'))
    const create = running(
      "do $$ begin create function pg_temp.own() returns int language sql as 'select 1'; end $$",
      'select pg_temp.own()',
    )
    expect(await shop.alone(create, create)).toEqual([1, 1])
  })

  it("gives a cascade's trigger no other command's last id", async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `${schemas.postgres}; create table parent (id int primary key); create table child (id int references parent on delete cascade);
        create function note() returns trigger language plpgsql as $$ begin insert into line values ('gone'); return old; end $$;
        create trigger note after delete on child for each row execute function note();
        insert into parent values (1); insert into child values (1)`,
    )
    const shop = await startSteps({ cart: table(handle, 'cart'), parent: table<{ id: number }>(handle, 'parent').key('id') })
    await shop.batch(
      ({ cart }) => cart.insert({ name: 'a' }),
      ({ parent }) => parent.delete(1),
    )
    expect(await runExternal('select n from line')).toEqual([{ n: 0 }])
  })

  it("keeps a deferred trigger's temporary table out of the user's pool", async () => {
    const shop = await start(
      'postgres',
      `${tables('serial')}; create function hide() returns trigger language plpgsql as $$ begin
          create temp table scratch as select 999 as n; return null; end $$;
        create constraint trigger hide after insert on cart initially deferred for each row execute function hide()`,
      true,
    )
    await shop.batch(({ cart }) => cart.insert({ name: 'a' }))
    expect(await shop.runExternal("select from pg_class where relpersistence = 't'")).toEqual([])
  })
})

const collecting = {
  postgres: `create function collect() returns bigint language plpgsql as $$ begin create temp table if not exists seen (n int);
    insert into seen values (1); return (select count(*) from seen); end $$`,
  mariadb: `create function collect() returns int begin create temporary table if not exists seen (n int);
    insert into seen values (1); return (select count(*) from seen); end`,
}

it.for([
  ['postgres', false],
  ['postgres', true],
  ['mariadb', false],
] as const)("keeps a temporary table from later batches on %s, with the user's pool: %s", async ([engine, isOwnPool], context) => {
  // MySQL refuses temporary tables in an XA transaction.
  context.skip(serverMissing(engine) !== null, serverMissing(engine) ?? '')
  context.skip(engine === 'mariadb' && onlyOn('MariaDB') !== '', 'only on MariaDB')
  const shop = await start(engine, `${tables('int')}; ${collecting[engine]}`, isOwnPool)
  const collect = running('select collect()')
  expect([...(await shop.alone(collect, collect, collect)), ...(await shop.alone(collect))]).toEqual([1, 1, 1, 1])
})

describe.skipIf(noMariadb !== null)(`on MySQL${skipSuffix(noMariadb)}`, { timeout: 60_000 }, () => {
  it.each(['select found_rows()', 'select last_insert_id()', 'select row_count()', 'show warnings'])(
    'refuses in a query: %s',
    async (sql) => {
      const { reader } = await connect((await openDatabase('mariadb', tables('int'))).handle)
      await expect(firstValue(reader, sql)).rejects.toMatchObject({ code: 'statement-refused' })
    },
  )

  it("gives an ORM only its own statement's result after another command", async () => {
    const shop = await start('mariadb', `${tables('int')}; insert into line values ('a', 100)`)
    const deposit: Step = async (_, { databases: { database } }) => {
      const db = kyselyFor<{ line: { n: number } }>(shop.handle)(database)
      const { n } = await db.selectFrom('line').select('n').executeTakeFirstOrThrow()
      await db
        .updateTable('line')
        .set({ n: n + 1 })
        .execute()
      return accept(n)
    }
    expect(await shop.alone(deposit, deposit, deposit)).toEqual([100, 101, 102])
  })

  it("gives a trigger no other command's number from the sequence of another database", async (context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const [{ name }] = (await (await openDatabase('mariadb', 'create sequence ticket')).runExternal('select database() as name')) as [Row]
    const trigger = `create trigger link before insert on line for each row set new.n = lastval(${name}.ticket)`
    const shop = await start('mariadb', `${tables('int')}; ${trigger}`)
    await shop.alone(running(`select nextval(${name}.ticket)`), running("insert into line (name) values ('a')"))
    expect(await shop.runExternal('select n from line')).toEqual([{ n: null }])
  })

  it.for([
    ["insert into other.line (name) values ('a')", ''],
    [
      'insert into cart (id) values (1)',
      "; create trigger pass after insert on cart for each row insert into other.line (name) values ('a')",
    ],
  ])("gives a trigger of another database no other command's number: %s", async ([insert = '', more], context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const other = await openDatabase(
      'mariadb',
      `create sequence ticket; ${tables('int')}; create trigger link before insert on line for each row set new.n = lastval /* last */ (ticket)`,
    )
    const [{ name }] = (await other.runExternal('select database() as name')) as [Row]
    const named = (sql: string): string => sql.replace('other.', `${name}.`)
    const shop = await start('mariadb', named(`${tables('int')}${more}`))
    await shop.alone(running(named('select nextval(other.ticket)')), running(named(insert)))
    expect(await other.runExternal('select n from line')).toEqual([{ n: null }])
  })

  it('notices a new trigger that reads the last number of a new sequence', async (context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const shop = await start('mariadb', tables('int'))
    await shop.alone(running('select 1'))
    await shop.runExternal('create sequence ticket')
    await shop.alone(running('insert into cart (id) values (nextval(ticket))'))
    await shop.runExternal('create trigger link before insert on line for each row set new.n = lastval(ticket)')
    await shop.alone(running("insert into line (name) values ('a')"))
    expect(await shop.runExternal('select n from line')).toEqual([{ n: null }])
  })

  it.for(['a new trigger', 'a statement'])("notices that %s leads to a new database's use of lastval", async (way, context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const shop = await start('mariadb', `${tables('int')}; create sequence ticket`)
    const [{ own }] = (await shop.runExternal('select database() as own')) as [Row]
    await shop.alone(running('select nextval(ticket)'))
    const trigger = `create trigger link before insert on line for each row set new.n = lastval(${own}.ticket)`
    const other = await openDatabase('mariadb', `${tables('int')}; ${trigger}`)
    const [{ name }] = (await other.runExternal('select database() as name')) as [Row]
    const insert = `insert into ${name}.line (name) values ('a')`
    if (way === 'a new trigger') await shop.runExternal(`create trigger pass after insert on cart for each row ${insert}`)
    await shop.alone(running(way === 'a new trigger' ? 'insert into cart (id) values (1)' : insert))
    expect(await other.runExternal('select n from line')).toEqual([{ n: null }])
  })

  it('shares a session if only a name resembles lastval', async (context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const shop = await start('mariadb', `${tables('int')}; create sequence ticket; create view latest as select 1 as lastValue`)
    const session = running('select connection_id()')
    expect(new Set(await shop.alone(session, session)).size).toBe(1)
  })

  it('refuses the last number of a sequence until the command has taken one', async (context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const shop = await start('mariadb', `${tables('int')}; create sequence ticket; create sequence other`)
    const refused = expect.stringMatching(/^statement-refused: .*ticket/)
    expect(
      await shop.alone(
        running('select nextval(ticket)', 'select previous value for `ticket`'),
        running('select lastval(ticket)'),
        running('select next value for other', 'select lastval(ticket)'),
        running('select nextval(ticket) from cart', 'select lastval(ticket)'),
        running('select concat(null, nextval(ticket))', 'select lastval(ticket)'),
        running('select next value for ticket, lastval(ticket)'),
        running("insert into cart (name, id) values (lower('a'), nextval(ticket))", 'select lastval(ticket)'),
        running('select nextval(ticket) from dual', 'select lastval(ticket)'),
        running("insert into cart set name = 'b', `id` = nextval(ticket)", 'select lastval(ticket)'),
        running("insert into cart values (nextval(ticket), 'c') on duplicate key update name = 'c'", 'select lastval(ticket)'),
        running("insert into cart values (98, 'e') returning coalesce(id, nextval(ticket))", 'select lastval(ticket)'),
        running("insert into cart values (99, 'd') on duplicate key update id = nextval(ticket)", 'select lastval(ticket)'),
      ),
    ).toEqual([1, refused, refused, refused, refused, 2, 3, 4, 5, 6, refused, refused])
  })

  it.for([
    'create trigger link before insert on line for each row set new.n = lastval(ticket)',
    'alter table line modify n int default (previous value for ticket)',
  ])("gives no other command's last number to: %s", async (sql, context) => {
    context.skip(onlyOn('MariaDB') !== '', 'only on MariaDB')
    const shop = await start('mariadb', `create sequence ticket; ${tables('int default (nextval(ticket))')}; ${sql}`)
    const both: Step = ({ cart, line }) => cart.insert({ name: 'own' }) ?? line.insert({ name: 'own' })
    await shop.batch(
      ({ cart }) => cart.insert({ name: 'a' }),
      ({ line }) => line.insert({ name: 'a' }),
      both,
    )
    await shop.batch(({ line }) => line.insert({ name: 'b' }))
    expect(await shop.runExternal('select name from line where n is not null')).toEqual([{ name: 'own' }])
  })
})
