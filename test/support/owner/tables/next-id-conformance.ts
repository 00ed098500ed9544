/** The shared test suite for the guarantee that `nextId` gives out each id once. */
import { expect, it } from 'vitest'
import { temporaryFolder } from '../../apps.ts'
import { type Engine, openDatabase, type Step, startSteps } from '../../tables.ts'
import type { Database } from '../../../../src/databases/contract.ts'
import { kyselyFor } from '../../../../src/entries/kysely.ts'
import { accept, type DatabaseHandle, reject, type Tables, table } from '../../../../src/entries/index.ts'

export const keeps: Step = async ({ line }) => accept(await line.nextId())
export const rejects: Step = async ({ line }) => reject(`id-${await line.nextId()}`)
const deletes: Step = async ({ line }) => {
  const id = await line.nextId()
  line.insert({ id })
  line.delete(id)
  return accept(id)
}

/** The calls that could change a row through an id from `nextId`. */
export const usesOfId: Record<string, Step> = {
  insert: (line, id) => line.insert({ id, n: 1 }),
  upsert: (line, id) => line.upsert({ id, n: 1 }),
  update: (line, id) => line.update(id, { n: 1 }),
  add: (line, id) => line.add(id, { n: 1 }),
  delete: (line, id) => line.delete(id),
  get: async (line, id) => (await line.get(id)) && line.update(id, { n: 1 }),
  find: async (line, id) => (await line.find({ n: 100 })) && line.upsert({ id, n: 1 }),
}

export const idsOf = (results: readonly unknown[]): number[] => results.map((result) => Number(String(result).replace('id-', '')))

export function nextIdOn(engine: Engine): void {
  it('gives out an id once, even if it is not inserted, its command rejects, its row is deleted, or the app restarts', async () => {
    const key = engine === 'postgres' ? 'serial' : 'integer'
    const { handle } = await openDatabase(engine, `create table if not exists line (id ${key} primary key)`)
    const dataDir = temporaryFolder()
    const results: unknown[] = []
    for (const form of ['alone', 'batch', 'alone'] as const) {
      const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') }, { dataDir })
      for (const steps of [[rejects], [keeps], [deletes], [keeps, rejects, rejects, deletes, rejects]])
        results.push(...(await shop[form](...steps)))
      await shop.app.stop()
    }
    expect(idsOf(results)).toEqual(results.map((_, index) => index + 1))
  })

  it('gives ids that rise in the order of the commands, even to a command that needs one only when it runs again', async () => {
    const key = engine === 'postgres' ? 'serial' : 'integer'
    const { handle } = await openDatabase(engine, `create table entry (id ${key} primary key, account integer, balance integer)`)
    const shop = await startSteps({ entry: table<{ id: number }>(handle, 'entry').key('id') })
    const book =
      (amount: number): Step =>
      async ({ entry }) => {
        const balance = ((await entry.find({ account: 1 })).at(-1)?.balance ?? 0) + amount
        if (balance < 0) return reject('no-funds')
        const id = await entry.nextId()
        entry.insert({ id, account: 1, balance })
        return accept(`${id}: ${balance}`)
      }
    const results = await shop.batch(...[100, -80, 50, -60, 1, -90, 2].map(book))
    expect(results).toEqual(['1: 100', '2: 20', '3: 70', '4: 10', '5: 11', 'no-funds', '6: 13'])
  })

  it('skips the reserved ids in inserts and upserts that omit the id, also after a restart', async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const dataDir = temporaryFolder()
    const omitting: ((tables: Parameters<Step>[0], code: number) => void)[] = [
      ({ appended }, code) => appended.insert({ code }),
      ({ appended }, code) => appended.insert({ id: null, code }),
      ({ byCode }, code) => byCode.upsert({ code, n: 1 }, { add: ['n'] }),
    ]
    const reserved: unknown[] = []
    let count = 0
    for (const form of ['batch', 'alone'] as const) {
      const shop = await startSteps(declarationsOf(handle), { dataDir })
      for (const write of omitting) {
        const codes = [++count, ++count]
        expect(
          await shop[form](
            ...codes.map(
              (code): Step =>
                (tables) =>
                  write(tables, code),
            ),
          ),
        ).toEqual([null, null])
        reserved.push(...(await shop[form](keeps, rejects)))
      }
      await shop.batch(({ byCode }) => byCode.upsert({ code: 1, n: 1 }))
      reserved.push(...(await shop[form](keeps)))
      await shop.app.stop()
    }
    const ids = (await runExternal('select id from line order by code')).map(({ id }) => Number(id))
    expect(ids).toEqual(ids.toSorted((a, b) => a - b))
    expect(new Set([...ids, ...idsOf(reserved)]).size).toBe(count + reserved.length)
  })

  it("runs a command again if its SQL gets the reserved id from the engine, but not for a row that is the handler's own", async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    for (const [name, use] of Object.entries(usesOfId)) {
      const step: Step = async ({ line }, { databases: { database } }) => {
        const id = await line.nextId()
        await database.insertMany('line', Array(20).fill({ n: 100 }))
        await use(line, id)
      }
      expect(await shop.alone(step), name).toEqual([null])
      expect(await runExternal('select n from line where n = 100'), name).toHaveLength(20)
      await runExternal('update line set n = 0')
    }
    const createsOwn: Step = async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      await database.sql`insert into line (id, n) values (${id}, 5)`
      line.add(id, { n: 1 })
      return accept((await line.get(id)).n)
    }
    expect(await shop.alone(createsOwn)).toEqual([6])
  })

  it('gives ids for the id column of a composite key', async () => {
    const columns = engine === 'sqlite' ? 'shop text, id integer' : 'shop integer, id serial'
    const schema = `create table line (${columns}, n integer, primary key (shop, id))`
    const { handle, runExternal } = await openDatabase(engine, schema)
    const shop = await startSteps({ line: table(handle, 'line').key('shop', 'id') })
    const create: Step = async ({ line }) => {
      const key = { shop: '70', id: await line.nextId() }
      line.upsert({ ...key, n: 1 })
      line.add(key, { n: 1 })
      return accept([key.id, (await line.get(key)).n])
    }
    const results = [...(await shop.batch(create, rejects, create)), ...(await shop.alone(create))]
    expect(results).toEqual([[1, 2], 'id-2', [3, 2], [4, 2]])
    expect(await runExternal('select n from line')).toHaveLength(3)
  })

  if (engine === 'postgres') return

  it('changes no row of a composite key that has got the reserved id from the engine', async () => {
    const id = engine === 'sqlite' ? 'primary key' : 'auto_increment unique'
    const { handle, runExternal } = await openDatabase(
      engine,
      `create table line (shop integer not null, id integer ${id}, n integer, unique (shop, id))`,
    )
    const shop = await startSteps({ line: table(handle, 'line').key('shop', 'id') })
    const outcomes = await shop.alone(async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      await database.sql`insert into line (shop, n) values (70, 100)`
      line.update({ shop: 70, id }, { n: 7 })
      line.insert({ shop: 70, id, n: 1 })
    })
    expect([outcomes, await runExternal('select n from line order by n desc')]).toEqual([[null], [{ n: 100 }, { n: 1 }]])
  })

  it("keeps an id that the handler's own SQL inserts on purpose, but not one that the engine generates", async () => {
    const { handle } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    const inserts: ((database: Database, id: number) => Promise<unknown>)[] = [
      (database, id) => database.sql`insert into line select ${id}, null, count(*) from line`,
      (database, id) => database.run({ sql: `insert into line (id) select ${id}`, params: [] }),
      (database, id) => database.insertMany('line', [{ id, code: 1 }]),
      (database, id) => database.sql`insert into line (id, n) values (null, ${id})`,
    ]
    const steps = inserts.map(
      (insert): Step =>
        async ({ line }, { databases: { database } }) => {
          const id = await line.nextId()
          await insert(database, id)
          return accept((await line.get(id))?.id ?? null)
        },
    )
    expect(await shop.alone(...steps)).toEqual([1, 2, 3, null])
  })

  it('accepts a statement that skips a row without an id, and then inserts the reserved id', async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    await runExternal('insert into line (code, n) values (1, 0)')
    const outcomes = await shop.alone(async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      const rows = [null, id].map((each, at) => ({ id: each, code: at + 1, n: 0 }))
      await database.insertMany('line', rows, { onConflict: 'ignore' })
      line.update(id, { n: 7 })
    })
    expect([outcomes, await runExternal('select n from line order by code')]).toEqual([[null], [{ n: 0 }, { n: 7 }]])
  })

  it("gives an id above the handler's earlier rows, or refuses the handler", async () => {
    const { handle, runExternal } = await openDatabase(engine, `${autoIncrementSchema(engine)}; create table audit (n integer)`)
    const shop = await startSteps(declarationsOf(handle))
    await runExternal('create trigger note after insert on line for each row begin insert into audit values (1); end')
    const inserts =
      (withSql: boolean): Step =>
      async ({ line }, { databases: { database } }) => {
        await database.sql`insert into line (n) values (1)`
        const id = await line.nextId()
        await (withSql ? database.sql`insert into line (id, n) values (${id}, 2)` : line.insert({ id, n: 2 }))
        return accept((await line.get(id)).n)
      }
    const bySql = engine === 'sqlite' ? 2 : expect.stringContaining('Insert that row with tables.')
    expect(await shop.alone(inserts(false), inserts(true))).toEqual([2, bySql])
    expect((await runExternal('select n from line order by id')).map(({ n }) => n)).toEqual(engine === 'sqlite' ? [1, 2, 1, 2] : [1, 2])
  })

  it("keeps the id that the handler's SQL inserts, and replaces a later id that the engine takes", async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    const outcomes = await shop.alone(async ({ line }, { databases: { database } }) => {
      const first = await line.nextId()
      await database.sql`insert into line (id, n) values (${first}, 0)`
      line.add(first, { n: 1 })
      await database.sql`insert into line (n) values (2)`
      const second = await line.nextId()
      await database.sql`insert into line (n) values (3)`
      line.upsert({ id: second, n: 4 })
    })
    expect([outcomes, (await runExternal('select n from line order by id')).map(({ n }) => n)]).toEqual([[null], [1, 2, 3, 4]])
  })

  it('notices a taken id although the rows just below it are gone', async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    const outcomes = await shop.alone(async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      for (let count = 0; count < 40; count++)
        if ((await line.get(id)) === null) await database.sql`replace into line (code, n) values (1, 100)`
      line.update(id, { n: 7 })
    })
    expect([outcomes, await runExternal('select n from line')]).toEqual([[null], [{ n: 100 }]])
  })

  it.each(engine === 'sqlite' ? ['', 'autoincrement', "check (id <> 'autoincrement')"] : [''])(
    "protects an id that was reserved in an ORM's transaction that rolled back: '%s'",
    async (clause) => {
      const other = engine === 'sqlite' ? 'create table other (id integer primary key autoincrement);' : ''
      const { handle, runExternal } = await openDatabase(engine, other + autoIncrementSchema(engine).replace('key', `key ${clause}`))
      const shop = await startSteps(declarationsOf(handle))
      const outcomes = await shop.alone(async ({ line }, { databases: { database } }) => {
        let id = 0
        await kyselyFor(handle)(database)
          .transaction()
          .execute(async (inner) => {
            await inner.selectNoFrom((eb) => eb.lit(1).as('one')).execute()
            id = await line.nextId()
            throw new Error('Roll back.')
          })
          .catch(() => null)
        await database.sql`insert into line (n) values (100)`
        line.update(id, { n: 7 })
      })
      expect([outcomes, await runExternal('select n from line')]).toEqual([[null], [{ n: 100 }]])
    },
  )

  it('keeps protecting an id after a write that has stored no row with it', async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    await runExternal('insert into line (code, n) values (7, 0)')
    await shop.alone(async ({ line, byCode }, { databases: { database } }) => {
      const id = await line.nextId()
      byCode.upsert({ id, code: 7, n: 1 })
      await database.sql`insert into line (n) values (100)`
      line.update(id, { n: 2 })
    })
    expect(await runExternal('select n from line order by id')).toEqual([{ n: 1 }, { n: 100 }])
  })

  it('leaves no gap for an upsert that creates its row, by any key and next to a trigger', async () => {
    const { handle, runExternal } = await openDatabase(engine, `${autoIncrementSchema(engine)}; create table audit (n integer)`)
    const shop = await startSteps(declarationsOf(handle))
    await runExternal("create trigger note after insert on line for each row begin insert into audit values (length('line')); end")
    const create =
      (name: string): Step =>
      async (tables) => {
        const id = await tables.line.nextId()
        tables[name].upsert({ id, code: id })
        tables.line.update(id, { n: 1 })
        return accept(id)
      }
    expect(await shop.alone(create('line'), create('byCode'), create('line'))).toEqual([1, 2, 3])
  })

  const log = (event: string, more = ''): string =>
    `create trigger log ${event} on line when new.n = 1 begin insert into line (n) values (100); ${more} end`
  const reusesId = (remove: Step): [string, Step] => [
    'select 1',
    async (tables, context) => {
      tables.line.insert({ id: context.id, code: 8 })
      await remove(tables, context)
      await context.database.sql`insert into line (n) values (100)`
    },
  ]
  const takers: Record<string, [migration: string, step: Step]> = {
    "the upsert's own trigger": [log('before insert'), ({ line }, { id }) => line.upsert({ id, n: 1 })],
    'the trigger of an upsert by another key': [log('after update'), ({ byCode }, { id }) => byCode.upsert({ id, code: 7, n: 1 })],
    'a trigger that replaces the insert': [log('before insert', 'select raise(ignore);'), ({ line }, { id }) => line.insert({ id, n: 1 })],
    'SQL after a delete': reusesId(({ line }, { id }) => line.delete(id)),
    'SQL after a delete by another key': reusesId(({ byCode }) => byCode.delete(8)),
    'SQL after a delete by SQL': reusesId((_, { database }) => database.sql`delete from line where code = 8`),
    'SQL after a rollback of an ORM': [
      'select 1',
      async (_, { id, database, handle }) => {
        const orm = kyselyFor<{ line: { id: number } }>(handle)(database)
        await orm
          .transaction()
          .execute(async (inner) => {
            await inner.insertInto('line').values({ id }).execute()
            throw new Error('Roll back.')
          })
          .catch(() => null)
        await database.sql`insert into line (n) values (100)`
      },
    ],
    'SQL after deleteIn': reusesId((_, { database }) => database.deleteIn('line', 'code', [8])),
    'SQL after a delete during a read': reusesId(({ line }, { id }) => Promise.all([line.get(id), line.delete(id)])),
  }

  if (engine === 'sqlite')
    it.each(Object.entries(takers))('changes no row that gets the reserved id through %s', async (_, [migration, step]) => {
      const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
      const shop = await startSteps(declarationsOf(handle))
      for (const statement of ['insert into line (code, n) values (7, 0)', migration]) await runExternal(statement)
      const outcomes = await shop.alone(async (tables, { databases: { database } }) => {
        const id = await tables.line.nextId()
        await step(tables, { id, database, handle })
        tables.line.update(id, { n: 2 })
      })
      expect([outcomes, await runExternal('select n from line where n = 100')]).toEqual([[null], [{ n: 100 }]])
    })

  if (engine === 'sqlite')
    it('notices a taken id in an insert through another declaration of the table', async () => {
      const { handle, runExternal } = await openDatabase(
        engine,
        autoIncrementSchema(engine).replace('primary key', 'primary key on conflict replace'),
      )
      const shop = await startSteps(declarationsOf(handle))
      await shop.alone(async ({ line, byCode }, { databases: { database } }) => {
        const id = await line.nextId()
        await database.sql`insert into line (n) values (100)`
        byCode.insert({ id, code: 1 })
      })
      expect(await runExternal('select id from line')).toHaveLength(2)
    })

  it.each([{}, { triggersSet: [] }])('runs a command again if a trigger gets the reserved id from the engine: %j', async (options) => {
    const { handle, runExternal } = await openDatabase(engine, `${autoIncrementSchema(engine)}; create table sale (n integer)`)
    const shop = await startSteps({ line: table(handle, 'line').key('id'), sale: table(handle, 'sale', options) })
    await runExternal('create trigger sold after insert on sale for each row begin insert into line (n) values (100); end')
    for (const name of ['insert', 'upsert', 'update', 'delete']) {
      const step: Step = async ({ line, sale }) => {
        const id = await line.nextId()
        sale.insert({ n: 1 })
        usesOfId[name]?.(line, id)
      }
      expect(await shop.batch(step), name).toEqual([null])
      expect(await runExternal('select n from line where n = 100'), name).toHaveLength(1)
      await runExternal('update line set n = 0')
    }
  })

  if (engine !== 'mariadb') return

  it("does not trust an id in the handler's SQL that a trigger may replace", async () => {
    const { handle, runExternal } = await openDatabase(engine, autoIncrementSchema(engine))
    const shop = await startSteps(declarationsOf(handle))
    await runExternal('create trigger renumber before insert on line for each row set new.id = null')
    await shop.alone(async ({ line }, { databases: { database } }) => {
      const id = await line.nextId()
      await database.sql`insert into line (n) values (100)`
      await database.sql`insert into line (id, n) values (${id}, 1)`
      line.update(id, { n: 7 })
    })
    expect(await runExternal('select n from line order by id')).toEqual([{ n: 100 }, { n: 1 }])
  })

  it('keeps default times rising after a trigger has taken an id', async () => {
    const sale = "create table sale (n integer, at datetime(3) not null default now(3), check (at > '2000-01-01'))"
    const { handle, runExternal } = await openDatabase(engine, `${autoIncrementSchema(engine)}; ${sale}`)
    const shop = await startSteps({ line: table(handle, 'line').key('id'), sale: table(handle, 'sale') })
    await runExternal('create trigger sold after insert on sale for each row insert into line (n) select 100 from dual where new.n = 0')
    const steps = Array.from(
      { length: 100 },
      (_, n): Step =>
        async ({ line, sale }) => {
          const id = n === 0 ? await line.nextId() : null
          sale.insert({ n })
          if (id !== null) line.insert({ id })
        },
    )
    await shop.batch(...steps)
    expect((await runExternal('select n from sale order by at, n')).map(({ n }) => n)).toEqual([...steps.keys()])
  })
}

export const autoIncrementSchema = (engine: Engine): string =>
  `create table if not exists line (id integer ${engine === 'mariadb' ? 'auto_increment' : ''} primary key, code integer unique, n integer)`

export function declarationsOf(handle: DatabaseHandle): Tables {
  const lines = table<{ id: number; code: number }>(handle, 'line')
  return { line: lines.key('id'), appended: lines, byCode: lines.key('code') }
}
