/**
 * Tests that one call of a database method gives the result of its rows, written one at a time. The rows have few
 * different keys, in several spellings, so that most calls repeat a key.
 */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { repeatCount } from '../tiers.ts'
import type { Engine } from '../tables.ts'
import { codeOf } from '../assertions.ts'
import { testSeed } from '../random-seed.ts'
import type { Database, Row } from '../../../src/databases/contract.ts'
import { newGid } from './engines.ts'
import { openShop } from './value-conformance.ts'

type Call = (shop: Database, rows: Row[]) => Promise<number>

const calls = {
  add: (shop, rows) => shop.addMany('account', 'id', rows),
  update: (shop, rows) => shop.updateMany('account', 'id', rows),
  upsert: (shop, rows) => shop.upsertMany('account', 'id', rows),
  addingUpsert: (shop, rows) => shop.upsertMany('account', 'id', rows, { add: ['cents'] }),
  insert: (shop, rows) => shop.insertMany('account', rows, { onConflict: 'ignore' }),
} satisfies Record<string, Call>

const caseless = {
  sqlite: { before: '', type: 'text collate nocase' },
  postgres: {
    before: "create collation caseless (provider = icu, locale = 'und-u-ks-level1', deterministic = false);",
    type: 'text collate caseless',
  },
  mariadb: { before: '', type: 'varchar(9) collate utf8mb4_unicode_ci' },
}

const counting = {
  sqlite: `create trigger if not exists counting after update of cents on account
    begin update account set version = version + 1 where id = new.id; end`,
  postgres: `create function counting() returns trigger language plpgsql as 'begin new.version = old.version + 1; return new; end';
    create trigger counting before update on account for each row execute function counting()`,
  mariadb: 'create trigger counting before update on account for each row set new.version = old.version + 1',
}

export function rowOrderConformance(engine: Engine): void {
  const atLeastZero = engine === 'mariadb' ? 'cents int unsigned' : 'cents int check (cents >= 0)'
  const row = fc.record({
    id: fc.constantFrom('a', 'A', 'b', 'c', 'c', 'C', 'd', 'D'),
    cents: fc.integer({ min: -3, max: 6 }),
    note: fc.nat(5),
  })

  it('generates ids in the order of the rows of an upsert', async () => {
    const { before, type } = caseless[engine]
    const id = { sqlite: 'integer', postgres: 'serial', mariadb: 'integer auto_increment' }[engine]
    const { committed, rowsOf } = await openShop(
      engine,
      `${before} create table if not exists tag (id ${id} primary key, name ${type} unique, n int)`,
    )
    const names = [...'qwertyuiop']
    const rows = [...names, 'Q'].map((name) => ({ name, n: 1 }))
    await committed((shop) => shop.upsertMany('tag', 'name', rows, { add: ['n'] }))
    expect((await rowsOf('select name from tag order by id')).flat()).toEqual(names)
  })

  describe.each([
    ['no constraint', 'note int, cents int', ''],
    ['a lower bound', `note int, ${atLeastZero}`, ''],
    ['a range', 'note int, cents decimal(6, 1) check (cents between 0 and 12)', ''],
    ['a check on a generated column', 'note int, cents int, twice int generated always as (cents * 2) stored check (twice >= 0)', ''],
    ['an update trigger', `note int, ${atLeastZero}`, counting[engine]],
    ['a second unique key', `note int unique, ${atLeastZero}`, ''],
    ['a second unique key and an update trigger', `note int unique, ${atLeastZero}`, counting[engine]],
  ])('a call on a table with %s', (_, columns, trigger) => {
    it('gives the result of its rows one at a time', async () => {
      const { before, type } = caseless[engine]
      const { participant } = await openShop(
        engine,
        `${before} create table if not exists account (id ${type} primary key not null, version int default 0, ${columns});
          insert into account (id, cents, note) values ('a', 5, 0), ('b', 0, 1); ${trigger}`,
      )
      const resultOf = async (call: Call, lists: Row[][]): Promise<unknown> => {
        const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
        try {
          let count = 0
          for (const rows of lists) count += await call(branch.database, rows)
          return [count, await branch.database.sql`select * from account order by id`]
        } catch (error) {
          return await codeOf(Promise.reject(error))
        } finally {
          await branch.abort()
        }
      }
      const names = Object.keys(calls) as (keyof typeof calls)[]
      const property = fc.asyncProperty(fc.constantFrom(...names), fc.array(row, { minLength: 2, maxLength: 7 }), async (name, given) => {
        // The values of a row that is skipped after a lookup are not checked, so inserts get valid values.
        const rows = given.map((each) => ({ ...each, cents: name === 'insert' ? Math.abs(each.cents) : each.cents }))
        const oneByOne = rows.map((each) => [each])
        expect(await resultOf(calls[name], [rows])).toEqual(await resultOf(calls[name], oneByOne))
      })
      await fc.assert(property, { seed: testSeed, numRuns: repeatCount({ some: 80, all: 100 }) })
    })
  })
}
