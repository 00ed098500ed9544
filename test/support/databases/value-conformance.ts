/**
 * Tests that values survive a round trip, and that checks apply to stored values. The suite runs on every SQL engine,
 * through the database methods and through commands with `tables`.
 */
import { describe, expect, it, onTestFinished } from 'vitest'
import { type Engine, openDatabase, type Step, startSteps } from '../tables.ts'
import { accept, table } from '../../../src/entries/index.ts'
import type { Database, Row } from '../../../src/databases/contract.ts'
import type { Participant } from '../../../src/databases/participant-contract.ts'
import { newGid } from './engines.ts'

/** Opens a new database. `committed` runs its calls in one transaction, and `refusal` resolves with the error that the calls must cause. */
export async function openShop(engine: Engine, schema: string) {
  const { handle, runExternal } = await openDatabase(engine, schema)
  const participant = await (handle as unknown as { connect(): Promise<Participant> }).connect()
  onTestFinished(() => participant.close())
  async function committed<T>(run: (database: Database) => Promise<T>): Promise<T> {
    const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
    try {
      const result = await run(branch.database)
      await branch.commit()
      return result
    } finally {
      await branch.abort()
    }
  }
  const refusal = (run: (database: Database) => Promise<unknown>): Promise<unknown> =>
    committed(run).then(
      () => 'no error',
      (error: Error) => error.message,
    )
  const rowsOf = async (sql: string): Promise<unknown[][]> => (await runExternal(sql)).map(Object.values)
  return { handle, participant, runExternal, committed, refusal, rowsOf }
}

export const amounts = (...pairs: readonly (readonly [id: string, cents: number])[]): Row[] => pairs.map(([id, cents]) => ({ id, cents }))

const accounts = (check = 'cents >= 0'): string => `
  create table if not exists account (id varchar(9) primary key not null, cents integer not null, credit integer not null default 0,
    constraint covered check (${check}));
  insert into account (id, cents, credit) values ('ann', 100, 50), ('bob', 0, 0)`
const balances = 'select id, cents from account order by id'
const covered = expect.stringContaining('covered')

export function valueConformance(engine: Engine): void {
  describe('a timestamp with microseconds', () => {
    const type = { sqlite: 'text', postgres: 'timestamptz', mariadb: 'datetime(6)' }[engine]
    const [first, second, seen] = ['10:00:00.123456', '10:00:00.123457', '11:00:00.999999'].map((time) => `'2026-03-01 ${time}'`)
    const sales = `create table if not exists sale (id integer not null, made ${type} not null, seen ${type}, n integer, primary key (id, made));
      insert into sale values (1, ${first}, ${seen}, 1), (1, ${second}, ${seen}, 2)`
    const stored = `select n from sale where made in (${first}, ${second}) and seen = ${seen} order by made`
    const key = ['id', 'made']
    const read = async (shop: Database) => (await shop.sql`select * from sale order by made`) as [Row, Row]

    it('finds its row again with every database method, and is written back unchanged', async () => {
      const { committed, rowsOf } = await openShop(engine, sales)
      await committed(async (shop) => {
        const rows = await read(shop)
        const [{ made = null }] = rows
        const keys = rows.map((row) => [1, row['made'] ?? null])
        expect(await shop.selectIn('sale', 'made', [made], { columns: ['n'] })).toEqual([{ n: 1 }])
        expect(await shop.selectIn('sale', key, keys)).toHaveLength(2)
        expect(await shop.sql`select n from sale where made = ${made}`).toEqual([{ n: 1 }])
        const scaled = (factor: number) => rows.map((row) => ({ ...row, n: Number(row['n']) * factor }))
        expect(await shop.updateMany('sale', key, scaled(10))).toBe(2)
        expect(await shop.upsertMany('sale', key, scaled(100), { add: ['n'] })).toBe(2)
        expect(await shop.addMany('sale', key, [{ id: 1, made, n: 5 }])).toBe(1)
      })
      expect(await rowsOf(stored)).toEqual([[115], [220]])
      await committed(async (shop) => {
        const rows = await read(shop)
        expect(await shop.deleteIn('sale', 'made', [rows[0]['made'] ?? null])).toBe(1)
        expect(await shop.deleteIn('sale', key, [[1, rows[1]['made'] ?? null]])).toBe(1)
        expect(await shop.insertMany('sale', rows)).toBe(2)
      })
      expect(await rowsOf(stored)).toEqual([[115], [220]])
    })

    it.each(['batch', 'alone'] as const)('identifies its row in commands with tables (%s)', async (form) => {
      const { handle, runExternal } = await openDatabase(engine, sales)
      const shop = await startSteps({ sale: table(handle, 'sale').key('id', 'made') })
      const double: Step = async ({ sale }) => {
        const [earlier, later] = await sale.find({ id: 1 })
        sale.update(earlier, { n: earlier.n * 2, seen: earlier.seen })
        sale.upsert({ ...later, n: later.n * 2 })
        const found = await sale.find({ made: later.made })
        return accept([(await sale.get(earlier)).n, ...found.map(({ n }: Row) => n)])
      }
      expect(await shop[form](double, double)).toEqual([
        [2, 4],
        [4, 8],
      ])
      expect(await runExternal(stored)).toEqual([{ n: 4 }, { n: 8 }])
    })
  })

  describe('an upsert that adds an amount', () => {
    const book = (rows: Row[]) => (shop: Database) => shop.upsertMany('account', 'id', rows, { add: ['cents'] })

    it.each(['cents >= 0', 'cents + credit >= 0'])('is checked by its result: %s', async (check) => {
      const { committed, refusal, rowsOf } = await openShop(engine, accounts(check))
      expect(await committed(book(amounts(['ann', -30])))).toBe(1)
      expect(await committed(book(amounts(['cy', 9], ['ann', -10], ['bob', 5])))).toBe(3)
      expect(await committed(book(amounts(['ann', -1], ['di', 7], ['ann', -2], ['di', -3])))).toBe(4)
      for (const refused of [amounts(['ann', -200]), amounts(['new', -1]), amounts(['ann', -1], ['new', -1], ['new', 5])])
        expect(await refusal(book(refused))).toEqual(covered)
      expect(await rowsOf(balances)).toEqual(Object.entries({ ann: 57, bob: 5, cy: 9, di: 4 }))
    })

    it('returns the rows as they are after the whole call', async () => {
      const { committed } = await openShop(engine, accounts())
      const returned = (rows: Row[]) =>
        committed((shop) => shop.upsertMany('account', 'id', rows, { add: ['cents'], returning: ['id', 'cents'] }))
      expect(await returned(amounts(['ann', -30]))).toEqual(amounts(['ann', 70]))
      expect(await returned(amounts(['cy', 1], ['ann', -5], ['di', 2]))).toEqual(amounts(['cy', 1], ['ann', 65], ['di', 2]))
      expect(await returned(amounts(['ann', -1], ['ed', 3], ['ann', -2]))).toEqual(amounts(['ann', 62], ['ed', 3], ['ann', 62]))
      expect(await returned(amounts(['flo', 5], ['ann', 1], ['flo', -2]))).toEqual(amounts(['flo', 3], ['ann', 63], ['flo', 3]))
    })

    it.each(['batch', 'alone'] as const)('is checked by its result in commands with tables (%s)', async (form) => {
      const { handle, runExternal } = await openDatabase(engine, accounts())
      const shop = await startSteps({ account: table(handle, 'account').key('id') }, { constraints: { covered: 'no-funds' } })
      const steps = amounts(['ann', -30], ['bob', -50], ['bob', 80], ['new', -1], ['ann', -70]).map(
        (row): Step =>
          ({ account }) =>
            account.upsert(row, { add: ['cents'] }),
      )
      expect(await shop[form](...steps)).toEqual([null, 'no-funds', null, 'no-funds', null])
      expect(await runExternal(balances)).toEqual(amounts(['ann', 0], ['bob', 80]))
    })

    it.skipIf(engine === 'mariadb')(
      `changes a row only if a partial index covers it${engine === 'mariadb' ? ' (not applicable: no partial indexes)' : ''}`,
      async () => {
        const schema = `create table if not exists account (id text, cents integer constraint covered check (cents >= 0), closed integer default 0);
          create unique index if not exists open_account on account (id) where closed = 0;
          insert into account values ('ann', 100, 0), ('ann', 500, 1), ('bob', 500, 1)`
        const { committed, refusal, rowsOf } = await openShop(engine, schema)
        await committed(book(amounts(['ann', -30])))
        await committed(book(amounts(['ann', -1], ['ann', -2], ['bob', 4])))
        expect(await refusal(book([{ id: 'ann', cents: -1, closed: 1 }]))).toEqual(covered)
        expect((await rowsOf('select cents from account order by id, closed')).flat()).toEqual([67, 500, 4, 500])
      },
    )
  })

  describe('a key that one call repeats', () => {
    it.each([
      ['cents >= 0', [-50, 80]],
      ['cents between 0 and 100', [150, -80]],
      ['cents <> 13', [13, 1]],
      ['cents = 100 or cents <= credit', [1, -1]],
    ])('has each of its sums checked: %s', async (check, sequence) => {
      const { committed, refusal, rowsOf } = await openShop(engine, accounts(check))
      const rows = sequence.flatMap((cents) => amounts(['bob', cents], ['ann', 0]))
      expect(await refusal((shop) => shop.addMany('account', 'id', rows))).toEqual(covered)
      expect(await refusal((shop) => shop.upsertMany('account', 'id', rows, { add: ['cents'] }))).toEqual(covered)
      const allowed = amounts(['ann', -60], ['none', 1], ['ann', 5], ['bob', 0], ['ann', -1], ['ann', -1])
      expect(await committed((shop) => shop.addMany('account', 'id', allowed))).toBe(5)
      expect(await rowsOf(balances)).toEqual(Object.entries({ ann: 43, bob: 0 }))
    })

    it('has its first amount checked if the row is new', async () => {
      const { refusal } = await openShop(engine, accounts('cents >= 5').replace("'bob', 0", "'bob', 5"))
      const rows = amounts(['new', 1], ['new', 10])
      expect(await refusal((shop) => shop.upsertMany('account', 'id', rows, { add: ['cents'] }))).toEqual(covered)
    })

    it('has each of its values checked', async () => {
      const { committed, refusal, rowsOf } = await openShop(engine, accounts())
      const rows = amounts(['bob', -1], ['bob', 1])
      expect(await refusal((shop) => shop.updateMany('account', 'id', rows))).toEqual(covered)
      expect(await refusal((shop) => shop.upsertMany('account', 'id', rows))).toEqual(covered)
      const credits = [null, 1].map((credit) => ({ id: 'bob', credit }))
      expect(await refusal((shop) => shop.updateMany('account', 'id', credits))).toMatch(/null/i)
      expect(await committed((shop) => shop.updateMany('account', 'id', amounts(['bob', 3], ['ann', 1], ['bob', 2])))).toBe(3)
      expect(await rowsOf(balances)).toEqual(Object.entries({ ann: 1, bob: 2 }))
    })
  })

  describe('a row with an id and a column that the database generates', () => {
    const id = { sqlite: 'integer', postgres: 'integer generated always as identity', mariadb: 'integer auto_increment' }[engine]
    const lines = `create table if not exists line (id ${id} primary key, code varchar(9) not null unique, n integer,
        twice integer generated always as (n * 2) stored);
      insert into line (code, n) values ('a', 1), ('b', 2)`
    const stored = 'select id, code, twice from line order by id'

    it('can be written back with every database method', async () => {
      const { committed, rowsOf } = await openShop(engine, lines)
      await committed(async (shop) => {
        const next = async () => (await shop.selectIn('line', 'id', [1, 2])).map((row) => ({ ...row, n: Number(row['n']) + 1 }))
        for (const key of ['id', 'code']) {
          expect(await shop.updateMany('line', key, await next())).toBe(2)
          expect(await shop.upsertMany('line', key, await next())).toBe(2)
        }
        const [row] = await shop.selectIn('line', 'id', [1])
        expect(await shop.insertMany('line', [{ ...row, id: 7, code: 'c' }], { returning: ['twice'] })).toEqual([{ twice: 10 }])
      })
      expect(await rowsOf(stored)).toEqual([
        [1, 'a', 10],
        [2, 'b', 12],
        [7, 'c', 10],
      ])
    })

    it('is refused if a generated column is all that the call would change', async () => {
      const { refusal } = await openShop(engine, lines)
      expect(await refusal((shop) => shop.updateMany('line', 'id', [{ id: 1, twice: 5 }]))).toContain('twice')
      expect(await refusal((shop) => shop.addMany('line', 'id', [{ id: 1, n: 1, twice: 5 }]))).toContain('twice')
    })

    it.each(['batch', 'alone'] as const)('can be written back by commands with tables (%s)', async (form) => {
      const { handle, runExternal } = await openDatabase(engine, lines)
      const shop = await startSteps({ line: table(handle, 'line').key('code') })
      const next: Step = async ({ line }) => {
        const [{ code, ...a }, b] = await Promise.all([line.get('a'), line.get('b')])
        line.update(code, { ...a, n: a.n + 1 })
        line.upsert({ ...b, n: b.n + 1 })
        return accept(a.twice + b.twice)
      }
      expect(await shop[form](next, next)).toEqual([6, 10])
      expect((await runExternal(stored)).map(Object.values)).toEqual([
        [1, 'a', 6],
        [2, 'b', 8],
      ])
    })
  })
}
