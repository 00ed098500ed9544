/** The shared test suite for the guarantees that commands with `tables` have on every database engine. */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { errorOf, collectEvents, startForTest, temporaryFolder } from '../../apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../tables.ts'
import { accept, defineApp, query, reject, table } from '../../../../src/entries/index.ts'

export interface Item {
  id: number
  n: number
  tag: string | null
}

export const items = `create table if not exists item (id integer primary key not null, n integer not null default 0, tag varchar(20));
  insert into item (id, n, tag) values (1, 0, 'a'), (2, 0, 'a'), (3, 0, 'b')`

export const count: Step = async ({ item }) => {
  const { n } = await item.get(1)
  item.update(1, { n: n + 1 })
  return accept(n)
}

export async function startItems(engine: Engine, more = '', options: Parameters<typeof startSteps>[1] = {}) {
  const database = await openDatabase(engine, `${items}${more === '' ? '' : `; ${more}`}`)
  const values = async () => (await database.runExternal('select n from item order by id')).map(({ n }) => n)
  return { ...database, values, ...(await startSteps({ item: table<Item>(database.handle, 'item').key('id') }, options)) }
}

export function tablesOn(engine: Engine): void {
  const counter = { sqlite: 'integer', postgres: 'bigint generated always as identity', mariadb: 'bigint auto_increment' }[engine]

  describe.each(['batch', 'alone'] as const)('a handler (%s)', (form) => {
    it('sees the writes of earlier commands, but not those of a command that rejects or throws', async () => {
      const shop = await startItems(engine)
      const rejects: Step = async (tables) => (await count(tables, null)) && reject('no')
      const throws: Step = async (tables) => Promise.reject(new Error(JSON.stringify(await count(tables, null))))
      expect(await shop[form](count, rejects, count, throws, count)).toEqual([0, 'no', 1, expect.stringContaining('"result":2'), 2])
      expect(await shop.values()).toEqual([3, 0, 0])
    })

    it('reads its own writes, in the state at the time of each call', async () => {
      const shop = await startItems(engine)
      const [seen] = await shop[form](async ({ item }) => {
        const before = item.get(1)
        item.add(1, { n: 5 })
        item.insert({ id: 0, tag: 'a' })
        item.delete(2)
        item.upsert({ id: 3, n: 2, tag: 'c' }, { add: ['n'], insertOnly: ['tag'] })
        return accept([await before, await item.find({ tag: 'a' }), await item.get(2), await item.get(3)])
      })
      const row = (id: number, n: number, tag = 'a') => ({ id, n, tag })
      expect(seen).toEqual([row(1, 0), [row(0, 0), row(1, 5)], null, row(3, 2, 'b')])
    })

    it('gets ids from nextId() that no other command and no existing row uses', async () => {
      const { handle, runExternal } = await openDatabase(engine, `create table if not exists line (id ${counter} primary key, n integer)`)
      const lines = table<{ id: number; n: number }>(handle, 'line')
      const shop = await startSteps({ line: lines.key('id'), appended: lines })
      const two: Step = async ({ line }) => {
        const ids = await Promise.all([line.nextId(), line.nextId()])
        for (const id of ids) line.upsert({ id, n: 1 })
        return accept(ids)
      }
      const append: Step = ({ appended }) => appended.insert({ n: 2 })
      const ids = (await shop[form](two, append, two, two, append)).flat().filter((id) => id !== null)
      expect(new Set(ids).size).toBe(6)
      expect(await runExternal('select n from line')).toHaveLength(8)
    })

    it('deletes rows by a composite key', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        'create table if not exists pair (a integer not null, b varchar(9) not null, primary key (a, b))',
      )
      const shop = await startSteps({ pair: table<{ a: number; b: string }>(handle, 'pair').key('a', 'b') })
      const keys = [1, 2].flatMap((a) => ['x', 'y'].map((b) => ({ a, b })))
      await shop[form](
        ...keys.map(
          (key): Step =>
            ({ pair }) =>
              pair.insert(key),
        ),
      )
      await shop[form](
        ...keys.slice(1).map(
          (key): Step =>
            ({ pair }) =>
              pair.delete(key),
        ),
      )
      expect(await runExternal('select * from pair')).toEqual([{ a: 1, b: 'x' }])
    })

    it('is rejected with the code of the violated constraint, and the other commands commit', async () => {
      const constraints = { item_pkey: 'taken', 'item.id': 'taken', PRIMARY: 'taken', 'item.PRIMARY': 'taken' }
      const shop = await startItems(engine, '', { constraints })
      const insert =
        (id: number): Step =>
        ({ item }) =>
          item.insert({ id, n: 7 })
      for (const fresh of [4, 5])
        expect(await shop[form](count, insert(2), insert(fresh), insert(fresh))).toEqual([fresh - 4, 'taken', null, 'taken'])
      expect(await shop.values()).toEqual([2, 0, 0, 7, 7])
    })

    it.each<[string, Step, RegExp]>([
      ['an unknown column', ({ item }) => item.update(2, { tags: 'x' }), /^table-misused: .*no column "tags"; did you mean 'tag'/],
      ['undefined as a value', ({ item }) => item.insert({ id: 9, tag: undefined }), /^table-misused: .*undefined for 'tag'/],
      ['an object as a value', ({ item }) => item.update(2, { tag: {} }), /^table-misused: .*JSON\.stringify/],
      ['a missing key', ({ item }) => item.get(undefined), /^table-misused: .*undefined for the key column 'id'/],
      ['a changed key', ({ item }) => item.update(2, { id: 9 }), /^table-misused: .*cannot change the key column 'id'/],
      ['a text to add', ({ item }) => item.add(2, { n: 'one' }), /^table-misused: .*needs a number/],
      ['a read that is not awaited', ({ item }) => (item.get(9) ? reject('exists') : accept()), /^table-misused: .*Await every get/],
      [
        'a loop of writes',
        ({ item }) => {
          for (;;) item.update(9, {})
        },
        /^table-limit: .*100000 writes/,
      ],
    ])('fails only its own command because of %s', async (_, bad, message) => {
      const shop = await startItems(engine)
      expect(await shop[form](count, bad, count)).toEqual([0, expect.stringMatching(message), 1])
      expect(await shop.values()).toEqual([2, 0, 0])
    })
  })

  it('writes to a missing row that the handler has created with SQL', async () => {
    const shop = await startItems(engine)
    let freshId = 9
    const create =
      (id: number, write: Step): Step =>
      async (tables, { databases: { database } }) => {
        if ((await tables.item.get(id)) === null) await database.sql`insert into item (id, n) values (${id}, 100)`
        return write(tables, null)
      }
    const steps = [
      create(4, ({ item }) => item.add(4, { n: 1 })),
      create(5, ({ item }) => item.update(5, { n: 2 })),
      create(6, ({ item }) => item.upsert({ id: 6, n: 3 }, { add: ['n'] })),
      create(7, ({ item }) => item.upsert({ id: 7 })),
      create(8, ({ item }) => item.delete(8)),
      ((tables, context) => {
        const id = freshId++
        return create(id, ({ item }) => item.add(id, { n: 4 }))(tables, context)
      }) satisfies Step,
    ]
    expect(await shop.alone(...steps)).toEqual(steps.map(() => null))
    expect(await shop.values()).toEqual([0, 0, 0, 101, 2, 103, 100, 104])
  })

  it('updates a row that the handler has inserted with SQL under an id from nextId()', async () => {
    const { handle, runExternal } = await openDatabase(
      engine,
      `create table line (id ${counter.replace('always', 'by default')} primary key, n integer)`,
    )
    const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
    const step: Step = async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      await database.sql`insert into line (id, n) values (${id}, 1)`
      line.add(id, { n: 1 })
    }
    expect([await shop.alone(step), await runExternal('select n from line')]).toEqual([[null], [{ n: 2 }]])
  })

  it('stops a handler that loops on a cached row, but does not fail a command whose outdated run loops', async () => {
    const shop = await startItems(engine)
    const until =
      (n: number): Step =>
      async ({ item }) => {
        while ((await item.get(1)).n < n);
      }
    expect(await shop.batch(count, until(1), until(5), count)).toEqual([0, null, expect.stringMatching(/^table-limit: .*10000 reads/), 1])
  })

  it('does not trust a hot row that another program has changed since the last batch', async () => {
    const shop = await startItems(engine)
    await shop.batch(count, count)
    await shop.runExternal('update item set n = 10 where id = 1')
    expect(await shop.batch(count, count)).toEqual([10, 11])
    await shop.runExternal('delete from item where id = 1')
    expect(await shop.batch(async ({ item }) => accept(await item.get(1)))).toEqual([null])
  })

  it('fails only the command whose find() matches too many rows', async () => {
    const digits = `(select 0 as d ${[1, 2, 3, 4, 5, 6, 7, 8, 9].map((d) => `union all select ${d}`).join(' ')})`
    const many = `insert into item (id, tag) select 10 + a.d + 10 * b.d + 100 * c.d + 1000 * d.d, 'a' from ${digits} a, ${digits} b, ${digits} c, ${digits} d`
    const shop = await startItems(engine, many)
    const find =
      (tag: string): Step =>
      async ({ item }) =>
        accept((await item.find({ tag })).length)
    const remove: Step = ({ item }) => {
      for (const id of [1, 2]) item.delete(id)
    }
    const tooMany = expect.stringMatching(/^table-limit: find\(\) on the table 'item' by tag matches more than 10000 rows/)
    expect(await shop.alone(find('a'))).toEqual([tooMany])
    const removeAndFind: Step = async (tables) => {
      remove(tables, null)
      return reject(`found-${(await tables.item.find({ tag: 'a' })).length}`)
    }
    expect(await shop.batch(removeAndFind)).toEqual(['found-10000'])
    expect(await shop.batch(find('b'), find('a'), find('c'), remove, find('a'))).toEqual([1, tooMany, 0, null, 10_000])
  })

  it('rereads a value that the database has computed, even for the command that wrote the row', async () => {
    const { handle } = await openDatabase(
      engine,
      'create table if not exists sums (id integer primary key not null, n integer, twice integer generated always as (n * 2) stored)',
    )
    const shop = await startSteps({ sums: table<{ id: number }>(handle, 'sums').key('id') })
    const read =
      (id: number): Step =>
      async ({ sums }) =>
        accept(await sums.get(id))
    const put =
      (id: number): Step =>
      ({ sums }) =>
        sums.insert({ id, n: id })
    const both =
      (id: number): Step =>
      (tables) =>
        put(id)(tables, null) ?? read(id)(tables, null)
    const row = (id: number) => ({ id, n: id, twice: 2 * id })
    expect(await shop.batch(put(1), read(1), both(2), read(2), both(3))).toEqual([null, row(1), row(2), row(2), row(3)])
  })

  it('detects a new column and a new trigger in the next batch', async () => {
    const shop = await startItems(engine, 'create table if not exists audit (n integer)')
    await shop.batch(count)
    await shop.runExternal('alter table item add column extra integer')
    expect(await shop.batch(({ item }) => item.update(2, { extra: 1 }))).toEqual([null])
    if (engine === 'postgres')
      await shop.runExternal(
        'create function audit() returns trigger language plpgsql as $$ begin insert into audit values (new.n); return new; end $$',
      )
    const body = engine === 'postgres' ? 'execute function audit()' : 'begin insert into audit values (new.n); end'
    await shop.runExternal(`create trigger audit after update on item for each row ${body}`)
    const set =
      (n: number): Step =>
      ({ item }) =>
        item.update(1, { n })
    await shop.batch(set(5), set(6), set(7))
    expect(await shop.runExternal('select n from audit order by n')).toEqual([{ n: 5 }, { n: 6 }, { n: 7 }])
  })

  it('fails only the commands whose table key has lost its unique index, until the index is recreated', async () => {
    const { handle, runExternal } = await openDatabase(engine, `${items}; create unique index item_n on item (id, n)`)
    const shop = await startSteps({ item: table<Item>(handle, 'item').key('id', 'n') })
    const read: Step = async ({ item }) => accept((await item.get({ id: 1, n: 0 })).tag)
    expect(await shop.batch(read)).toEqual(['a'])
    await runExternal(`drop index item_n${engine === 'mariadb' ? ' on item' : ''}`)
    expect(await shop.batch(read)).toEqual([expect.stringMatching(/^table-invalid: .*no primary key or unique index on exactly \(id, n\)/)])
    await runExternal('create unique index item_n on item (n, id)')
    expect(await shop.batch(read)).toEqual(['a'])
  })

  it('reports every wrongly declared table at startup', async () => {
    const { handle } = await openDatabase(engine, items)
    const error = await errorOf(
      startSteps({
        a: table(handle, 'itme'),
        b: table<Item>(handle, 'item').key('tag'),
        c: table<{ ID: number }>(handle, 'item').key('ID'),
      }),
    )
    expect(error.code).toBe('table-invalid')
    expect(error.message).toMatch(/'itme' .* does not exist.*exactly \(tag\).* use \(id\) as the key.*no column "ID"/)
  })

  it('lets a query use get() and find() together with its own SQL', async () => {
    const { handle } = await openDatabase(engine, items)
    const readItems = query('look', {
      input: z.object({}),
      tables: { item: table<Item>(handle, 'item').key('id') },
      databases: { shop: handle },
      load: async (_, { item, shop }) => [
        await item.get(3),
        await item.get(9),
        (await item.find({ tag: 'a' })).map(({ id }) => id),
        await shop.sql`select id from item where id = 1`,
      ],
    })
    const app = await startForTest(defineApp({ name: 'look', dataDir: temporaryFolder(), commands: [], queries: [readItems] }))
    expect(await app.query(readItems, {})).toEqual([{ id: 3, n: 0, tag: 'b' }, null, [1, 2], [{ id: 1 }]])
  })

  it('changes the tables of two databases atomically', async () => {
    const [here, there] = [await openDatabase('sqlite', items, 'here'), await openDatabase(engine, items, 'there')]
    const shop = await startSteps({ item: table<Item>(here.handle, 'item').key('id'), far: table<Item>(there.handle, 'item').key('id') })
    const batches = collectEvents('headrace:batch')
    const move =
      (id: number): Step =>
      async ({ item, far }) => {
        item.add(1, { n: -1 })
        far.add(1, { n: (await far.get(1)).n + 1 })
        far.insert({ id })
      }
    expect(await shop.batch(move(4), move(2), move(5))).toEqual([null, expect.stringMatching(/^sql-failed/), null])
    expect(batches.map(({ commands }) => commands)).toEqual([3])
    expect([await here.runExternal('select n from item where id = 1'), await there.runExternal('select n from item where id = 1')]).toEqual(
      [[{ n: -2 }], [{ n: 3 }]],
    )
  })
}
