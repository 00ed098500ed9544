/** Tests that a batch gives the same result as single commands, if a default, a domain, a policy or a trigger acts on a write. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { asOwnRole, type Engine, openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { tableCatalog } from '../../databases/postgres/catalog/declared-tables.ts'
import { onlyOn, serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { postgres } from '../../entries/postgres.ts'
import { accept, command, defineApp, type Row, reject, table } from '../../entries/index.ts'

/** Lets three commands insert a cart and a line each, and returns the numbers that the lines have got, less their carts' ids. */
async function numbersOfLines(engine: Engine, schema: string, usesNextId = false): Promise<unknown[]> {
  const { handle, runExternal } = await openDatabase(engine, schema)
  const cart = table<Row>(handle, 'cart')
  const shop = await startSteps({ cart: usesNextId ? cart.key('id') : cart, line: table(handle, 'line') })
  const order =
    (buyer: string): Step =>
    async ({ cart, line }) => {
      cart.insert(usesNextId ? { id: await cart.nextId(), buyer } : { buyer })
      line.insert({ buyer })
    }
  expect(await shop.batch(order('ann'), order('bob'), order('cy'))).toEqual([null, null, null])
  return (await runExternal('select n - id as n from line join cart using (buyer)')).map(({ n }) => Number(n))
}

it('gives each command its own last id on SQLite', async () => {
  const schema = 'create table cart (id integer primary key, buyer text); create table line (buyer text, n default (last_insert_rowid()))'
  expect(await numbersOfLines('sqlite', schema)).toEqual([0, 0, 0])
})

const noMariadb = serverMissing('mariadb')

it.for([
  ['sqlite', false, 'integer', 'after insert on line begin update line set n = last_insert_rowid() where buyer = new.buyer; end'],
  ['mariadb', false, 'integer auto_increment', 'before insert on line for each row set new.n = last_insert_id()'],
  ['mariadb', true, 'integer auto_increment', 'before insert on line for each row set new.n = last_insert_id()'],
] as const)(
  "gives a trigger its own command's last id on %s, after nextId: %s",
  { timeout: 60_000 },
  async ([engine, hasReserved, key, trigger], context) => {
    context.skip(engine === 'mariadb' && noMariadb !== null, noMariadb ?? '')
    const { handle, runExternal } = await openDatabase(
      engine,
      `create table cart (id ${key} primary key, name varchar(9) unique, buyer text); create table visit (id ${key} primary key, buyer text);
    create table line (buyer varchar(9) primary key, n int) ${engine === 'sqlite' ? 'without rowid' : ''}; create trigger link ${trigger}`,
    )
    const shop = await startSteps({
      cart: table<Row>(handle, 'cart').key('name'),
      ...(hasReserved && { numbered: table<Row>(handle, 'cart').key('id') }),
      visit: table(handle, 'visit'),
      line: table(handle, 'line'),
    })
    const fill =
      (other: string): Step =>
      (tables) => {
        tables.cart.insert({ name: other })
        if (other === 'line') tables.cart.upsert({ name: 'visit', buyer: other })
        tables[other].insert({ buyer: 'ann' })
      }
    // A reserved id makes Headrace supply the next ids itself.
    const reserve: Step = async ({ numbered }) => accept(await numbered.nextId())
    await shop.batch(fill('visit'), ...(hasReserved ? [reserve] : []), fill('line'))
    expect(await runExternal('select name from line join cart on id = n')).toEqual([{ name: 'line' }])
  },
)

const auditTriggers = {
  sqlite: 'begin insert into audit (doc) values (new.id); end',
  mariadb: 'insert into audit (doc) values (new.id)',
  postgres: 'execute function log()',
}

it.for(['sqlite', 'mariadb', 'postgres'] as const)(
  'runs triggers in the order of the commands on %s, despite triggersSet',
  { timeout: 60_000 },
  async (engine, context) => {
    const missing = engine === 'sqlite' ? null : serverMissing(engine)
    context.skip(missing !== null, missing ?? '')
    const log =
      'create function log() returns trigger language plpgsql as $$ begin insert into audit (doc) values (new.id); return new; end $$;'
    const { handle, runExternal } = await openDatabase(
      engine,
      `create table doc (id int primary key, a int, b int); insert into doc (id) values (1), (2), (3), (4);
      create table audit (n ${engine === 'sqlite' ? 'integer' : 'serial'} primary key, doc int); ${engine === 'postgres' ? log : ''}
      create trigger log after update on doc for each row ${auditTriggers[engine]}`,
    )
    const shop = await startSteps({ doc: table<Row>(handle, 'doc', { triggersSet: [] }).key('id') })
    const change =
      (id: number): Step =>
      ({ doc }) =>
        doc.update(id, id === 1 ? { a: 1 } : { b: 1 })
    await shop.batch(...[4, 1, 3, 2].map(change))
    expect((await runExternal('select doc from audit order by n')).map(({ doc }) => doc)).toEqual([4, 1, 3, 2])
  },
)

it.skipIf(noMariadb !== null)(
  `commits a command alone if its trigger leaves a setting${skipSuffix(noMariadb)}`,
  { timeout: 60_000 },
  async () => {
    const { handle, runExternal } = await openDatabase(
      'mariadb',
      `create table doc (n int); create trigger widen before insert on doc for each row
      set new.n = @@max_sort_length, session max_sort_length = @@max_sort_length + 1`,
    )
    const shop = await startSteps({ doc: table(handle, 'doc') })
    const insert: Step = ({ doc }) => doc.insert({ n: 0 })
    expect(await shop.batch(insert, insert, insert)).toEqual([null, null, null])
    expect(await runExternal('select n - @@max_sort_length as n from doc')).toEqual(Array(3).fill({ n: 0 }))
  },
)

it.skipIf(noMariadb !== null)(
  `fires ON UPDATE in a batch whenever it does alone${skipSuffix(noMariadb)}`,
  { timeout: 60_000 },
  async () => {
    const columns = 'id int primary key, a int default 0, b int, n int not null default 0, at datetime(6) on update now(6)'
    const { handle, runExternal } = await openDatabase('mariadb', `create table doc (${columns})`)
    const shop = await startSteps({ doc: table<Row>(handle, 'doc').key('id') })
    const calls: ((id: number) => Step)[] = [
      (id) =>
        async ({ doc }) =>
          void (await doc.get(id)),
      ...[0, 1].flatMap((a): ((id: number) => Step)[] => [
        (id) =>
          ({ doc }) =>
            doc.update(id, { a }),
        (id) =>
          ({ doc }) =>
            doc.update(id, { b: a }),
        (id) =>
          ({ doc }) =>
            doc.upsert({ id, a }),
        (id) =>
          ({ doc }) =>
            doc.upsert({ id, a, b: 1 }, { add: ['b'] }),
        (id) =>
          ({ doc }) =>
            doc.upsert({ id, n: a }, { add: ['n'] }),
      ]),
    ]
    // Few kinds of calls in each history make merges likely.
    const kinds = fc.array(fc.constantFrom(...calls), { minLength: 2, maxLength: 3 })
    const histories = await fc.sample(
      kinds.chain((some) => fc.array(fc.constantFrom(...some), { minLength: 2, maxLength: 5 })),
      { numRuns: 200, seed: 1 },
    )
    const stepsFrom = (first: number): Step[] => histories.flatMap((history, index) => history.map((call) => call(first + index)))
    const stored = [0, 1_000].flatMap((first) => histories.flatMap((_, index) => (index % 2 === 0 ? [`(${first + index})`] : [])))
    await runExternal(`insert into doc (id) values ${stored}`)
    await shop.batch(...stepsFrom(0))
    await shop.alone(...stepsFrom(1_000))
    const rowsFrom = (first: number) =>
      runExternal(`select id % 1000 as id, a, b, n, at is null as is_new from doc where id div 1000 * 1000 = ${first} order by id`)
    expect(await rowsFrom(0)).toEqual(await rowsFrom(1_000))
  },
)

it.skipIf(noMariadb !== null)(`keeps the order of uuid_short()${skipSuffix(noMariadb)}`, { timeout: 60_000 }, async () => {
  const numbered = (name: string, column: string) => `create table ${name} (${column} bigint default (uuid_short() % 16777216), buyer text)`
  expect(await numbersOfLines('mariadb', `${numbered('cart', 'id')}; ${numbered('line', 'n')}`)).toEqual([1, 1, 1])
})

describe.skipIf(noMariadb !== null || onlyOn('MariaDB') !== '')(`sequences${skipSuffix(noMariadb)}${onlyOn('MariaDB')}`, () => {
  it.each([
    ['previous value for s', [0, 0, 0]],
    ['next value for s', [1, 1, 1]],
  ])('numbers the rows in the order of the commands: %s', { timeout: 60_000 }, async (call, numbers) => {
    const schema = `create sequence s; create table cart (id int default nextval(s), buyer text); create table line (buyer text, n int default (${call}))`
    expect(await numbersOfLines('mariadb', schema)).toEqual(numbers)
  })
})

async function describeDoc(schema: string) {
  const { handle } = await openDatabase('postgres', schema, 'shop', asOwnRole)
  const participant = await (handle as ReturnType<typeof postgres>).connect()
  afterTest(() => participant.close())
  return tableCatalog.describe(participant.reader, 'doc')
}

const noPostgres = serverMissing('postgres')

it.for(['sqlite', 'mariadb', 'postgres'] as const)(
  "lets a handler reject after a duplicate insert on %s, despite another command's fallback",
  { timeout: 60_000 },
  async (engine, context) => {
    context.skip(engine !== 'sqlite' && serverMissing(engine) !== null)
    const { handle } = await openDatabase(
      engine,
      'create table sale (id int not null primary key, n int, twice int generated always as (n * 2) stored); insert into sale (id, n) values (1, 0)',
    )
    const shop = await startSteps({ sales: table<{ id: number }>(handle, 'sale').key('id') }, { constraints: { '*': 'taken' } })
    const sell =
      (id: number, n: number): Step =>
      async ({ sales }) => {
        sales.insert({ id, n })
        const sale = await sales.get(id)
        return sale.n > 9 ? reject('too-many') : accept(sale.n > 5 ? sale.twice : sale.n)
      }
    const steps = [sell(2, 6), sell(1, 10), sell(3, 1), sell(1, 2), sell(1, 7), sell(3, 10), sell(3, 3), sell(4, 8)]
    expect(await shop.batch(...steps)).toEqual([12, 'too-many', 1, 'taken', 'taken', 'too-many', 'taken', 16])
    const seesOwnRow: Step = async ({ sales }) =>
      sales.insert({ id: 1, n: 1 }) ?? ((await sales.get(1)).n === 1 ? accept() : reject('other-row'))
    expect([await shop.alone(seesOwnRow), await shop.batch(sell(5, 6), seesOwnRow)]).toEqual([['taken'], [12, 'taken']])
  },
)

it("lets a handler reject after a duplicate insert, despite another command's declaration of the table", async () => {
  const { handle } = await openDatabase('sqlite', 'create table sale (id int primary key, code int unique); insert into sale values (1, 1)')
  const declare = (key: string) => ({ input: z.null(), key: () => key, tables: { sales: table(handle, 'sale').key(key) } })
  const sell = command('sell', {
    ...declare('id'),
    async run({ tables: { sales } }) {
      sales.insert({ id: 2, code: 1 })
      return (await sales.get(2)) === null ? accept() : reject('too-many')
    },
  })
  const look = command('look', { ...declare('code'), run: async ({ tables: { sales } }) => accept(await sales.get(1)) })
  const app = await startForTest(defineApp({ name: 'shop', dataDir: temporaryFolder(), commands: [sell, look] }))
  expect(await Promise.all([app.submit(sell, null), app.submit(look, null)])).toMatchObject([{ code: 'too-many' }, { status: 'committed' }])
})

it.for(['postgres', 'mariadb'] as const)(
  'shows a row that was inserted through a view on %s, despite triggersSet',
  { timeout: 60_000 },
  async (engine, context) => {
    context.skip(serverMissing(engine) !== null, serverMissing(engine) ?? '')
    const { handle } = await openDatabase(engine, 'create table seat (id int primary key); create view booking as select * from seat')
    const shop = await startSteps({ seat: table<Row>(handle, 'seat').key('id'), booking: table(handle, 'booking', { triggersSet: [] }) })
    const book: Step = async ({ seat, booking }, { input }) =>
      (await seat.get(0)) === null ? booking.insert({ id: input.step }) : accept('taken')
    expect(await shop.batch(book, book)).toEqual([null, 'taken'])
  },
)

describe.skipIf(noPostgres !== null)(`on PostgreSQL${skipSuffix(noPostgres)}`, { timeout: 60_000 }, () => {
  it.each([
    ["currval('cart_id_seq')", false, [0, 0, 0]],
    ['lastval()', true, [0, 0, 0]],
    ['last_cart()', true, [0, 0, 0]],
    ["nextval('cart_id_seq') + 1", false, [2, 2, 2]],
    ["nextval(pg_get_serial_sequence('cart', 'id'))", false, [1, 1, 1]],
  ])('numbers the rows in the order of the commands: %s, nextId: %s', async (call, usesNextId, numbers) => {
    const schema = `create table cart (id int generated by default as identity primary key, buyer text);
      create function last_cart() returns int language sql return currval('cart_id_seq');
      create table line (buyer text, n int default ${call})`
    expect(await numbersOfLines('postgres', schema, usesNextId)).toEqual(numbers)
  })

  it('gives rising ids to tables that share a sequence, whether by nextId or by default', async () => {
    const names = ['cart', 'line', 'note']
    const tables = names.map((name) => `create table ${name} (id int primary key default nextval('s'), place int)`)
    const { handle, runExternal } = await openDatabase('postgres', `create sequence s; ${tables.join(';')}`)
    const shop = await startSteps({
      cart: table<Row>(handle, 'cart').key('id'),
      line: table<Row>(handle, 'line').key('id'),
      note: table(handle, 'note'),
    })
    const commands = [['cart', 'line'], ['cart'], ['line'], ['cart'], ['note'], ['line'], ['note', 'cart'], ['line']]
    const inserting = (used: string[], index: number): Step =>
      async function insert(tables) {
        for (const [nth, name] of used.entries())
          tables[name].insert({ place: 2 * index + nth, ...(name !== 'note' && { id: await tables[name].nextId() }) })
      }
    await shop.batch(...commands.map(inserting))
    const places = (await runExternal('table cart union table line union table note order by id')).map(({ place }) => place)
    expect(places).toEqual([0, 1, 2, 4, 6, 8, 10, 12, 13, 14])
  })

  it('gives a trigger the last id of its own command, despite triggersSet', async () => {
    const { handle, runExternal } = await openDatabase(
      'postgres',
      `create table cart (id serial primary key); create table doc (n int); ${trigger('insert', 'new.n := lastval(); return new;')}`,
    )
    const shop = await startSteps({ cart: table<Row>(handle, 'cart').key('id'), doc: table<Row>(handle, 'doc', { triggersSet: ['n'] }) })
    const order: Step = async ({ cart, doc }) => {
      cart.insert({ id: await cart.nextId() })
      doc.insert({ n: 0 })
    }
    await shop.batch(order, order)
    expect(await runExternal('select n from doc order by n')).toEqual(await runExternal('select id as n from cart order by id'))
  })

  it('keeps the order of a sequence that two columns of each table use', async () => {
    const schema = `create sequence s; create table cart (buyer text default nextval('s'), id int default nextval('s'));
      create table line (buyer text, n int default nextval('s'))`
    expect(await numbersOfLines('postgres', schema)).toEqual([1, 1, 1])
  })

  it.each([
    'create view line as table stored',
    `create table line (buyer text); alter table stored alter n drop default; create view latest as select last_value from cart_id_seq;
      create function f() returns trigger language plpgsql as $$ begin insert into stored (n) table latest; return new; end $$;
      create trigger f after insert on line for each row execute function f()`,
    `create table line (buyer text, n int); create rule fill as on insert to line
      do instead insert into stored values (new.buyer, lastval()); alter table stored alter n drop default`,
  ])('notices that another table gets the last id: %#', async (line) => {
    const schema = `create table cart (id serial primary key, buyer text); create table stored (buyer text, n int default lastval()); ${line}`
    const { handle, runExternal } = await openDatabase('postgres', schema)
    const shop = await startSteps({ cart: table<Row>(handle, 'cart').key('id'), line: table(handle, 'line') })
    const order: Step = async ({ cart, line }) => {
      cart.insert({ id: await cart.nextId() })
      line.insert({ buyer: 'ann' })
    }
    await shop.batch(order, order)
    expect(await runExternal('select n from stored order by n')).toEqual(await runExternal('select id as n from cart order by id'))
  })

  it.each([
    ["language sql as 'select n from price'", true],
    ['language sql return (select n from price)', true],
    ['language plpgsql as $$ begin return inner_price(); end $$', true],
    ["language sql as 'select extract(epoch from clock_timestamp())::int'", false],
  ])('does not let triggersSet cover a default that reads a table: %s', async (body, needsFallback) => {
    const schema = `create table price (n int); create function inner_price() returns int language sql as 'table Price';
      create function f() returns int ${body}; create table doc (n int default f())`
    expect(await describeDoc(schema)).toMatchObject({ needsFallback })
  })

  const policies = (...bodies: string[]): string => `alter table doc enable row level security, force row level security;
    ${bodies.map((body, index) => `create policy p${index} on doc ${body}`).join(';')}`
  const trigger = (event: string, body: string): string => `create function f() returns trigger language plpgsql as $$ begin ${body} end $$;
    create trigger f before ${event} on doc for each row execute function f()`

  async function startDocs(definitions: string) {
    const schema = `create table doc (id int primary key, n int); insert into doc values (1, 1); ${definitions}`
    const { handle } = await openDatabase('postgres', schema, 'shop', asOwnRole)
    return startSteps({ doc: table<Row>(handle, 'doc', { triggersSet: [] }).key('id') })
  }
  const read: Step = async ({ doc }) => accept((await Promise.all([doc.get(1), doc.get(2)])).map((row) => row?.n ?? null))

  it.each<[string, Step]>([
    [policies('for select using (true)', 'for update using (true)'), ({ doc }) => doc.delete(1)],
    [policies('using (n = 1) with check (true)'), ({ doc }) => doc.insert({ id: 2, n: 2 })],
    [trigger('delete', 'return new;'), ({ doc }) => doc.delete(1)],
    [trigger('insert', 'new := null; return new;'), ({ doc }) => doc.insert({ id: 2, n: 2 })],
    [trigger('insert', 'if new.n = 2 then return null; end if; return new;'), ({ doc }) => doc.insert({ id: 2, n: 2 })],
  ])('does not show a skipped or hidden write, despite triggersSet: %#', async (definitions, write) => {
    const shop = await startDocs(definitions)
    expect(await shop.batch(read, write, read)).toEqual([[1, null], null, [1, null]])
  })

  it.each([policies('using (n > 0) with check (n > 0)'), trigger('insert or update', 'return new;')])(
    'keeps the promise of triggersSet if no write can be skipped: %#',
    async (definitions) => {
      expect(await describeDoc(`create table doc (id int primary key, n int); ${definitions}`)).toMatchObject({
        needsFallback: false,
        needsOrder: false,
      })
    },
  )

  it('runs a statement trigger that writes once for each command, despite triggersSet', async () => {
    const shop = await startDocs(`create table audit (n int);
      ${trigger('insert', 'insert into audit values (1); return new;').replace('each row', 'each statement')}`)
    await shop.batch(
      ...[2, 3].map(
        (id): Step =>
          ({ doc }) =>
            doc.insert({ id }),
      ),
    )
    expect(await shop.alone(async (_, { databases }) => accept((await databases.database.sql`select n from audit`).length))).toEqual([2])
  })

  it('does not predict a default that has another type than its column', async () => {
    const { handle } = await openDatabase('postgres', "create table host (id int primary key, address text default '10.0.0.1'::inet)")
    const shop = await startSteps({ host: table<Row>(handle, 'host').key('id') })
    const add: Step = async ({ host }) => {
      host.insert({ id: 1 })
      return accept((await host.get(1)).address)
    }
    expect(await shop.batch(add)).toEqual(['10.0.0.1/32'])
  })

  it.each([
    ['known[]', '{1}', ''],
    ['wrapper', '(1)', ''],
    ['integer check (x::known > 0)', 1, ''],
    ['bare', '(1)', 'alter type bare add attribute id known, drop attribute n'],
  ])("runs a domain's function before the next command, in a column of type %s", async (type, x, migration) => {
    const schema = `create table parent (id integer primary key);
      create function is_known(integer) returns boolean language sql stable as 'select $1 is null or $1 in (select id from parent)';
      create domain known as integer check (is_known(value)); create type wrapper as (id known); create type bare as (n integer);
      create table item (id integer primary key, x ${type})`
    const { handle, runExternal } = await openDatabase('postgres', schema)
    const tables = { item: table(handle, 'item'), parent: table(handle, 'parent') }
    const shop = await startSteps(tables, { constraints: { known_check: 'no-parent' } })
    await shop.batch(({ item }) => item.insert({ id: 0, x: null }))
    if (migration !== '') await runExternal(migration)
    const outcomes = await shop.batch(
      ({ parent }) => parent.insert({ id: 2 }),
      ({ item }) => item.insert({ id: 1, x }),
      ({ parent }) => parent.insert({ id: 1 }),
    )
    expect(outcomes).toEqual([null, expect.stringContaining('no-parent'), null])
  })
})

it.skipIf(noPostgres !== null)(`describes a table of a large schema without JIT${skipSuffix(noPostgres)}`, async () => {
  const columns = Array.from({ length: 30 }, (_, index) => `c${index} integer default 0`)
  const tables = Array.from(
    { length: 50 },
    (_, index) => `create table t${index} (id integer primary key, p integer references t0, ${columns})`,
  )
  const { runExternal } = await openDatabase('postgres', tables.join(';'))
  await runExternal('analyze')
  let plan = ''
  async function sql([text]: readonly string[]) {
    plan = String((await runExternal(`explain ${text}`))[0]?.['QUERY PLAN'])
    return []
  }
  await tableCatalog.describe({ sql } as never, 't0')
  // 100,000 is the default of `jit_above_cost`.
  expect(Number(/\.\.([\d.]+)/.exec(plan)?.[1])).toBeLessThan(100_000)
})
