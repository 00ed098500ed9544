import { describe, expect, it } from 'vitest'
import type { Database, Row } from '../contract.ts'
import { rowOrderConformance } from '../../../test/support/databases/row-order-conformance.ts'
import { selectionConformance } from '../../../test/support/databases/selection-conformance.ts'
import { amounts, openShop, valueConformance } from '../../../test/support/databases/value-conformance.ts'

describe('values on SQLite', () => {
  valueConformance('sqlite')
  rowOrderConformance('sqlite')
  selectionConformance('sqlite')

  describe.each([{}, { returning: ['id'] }])('an upsert that adds to a checked column, with %j', (options) => {
    const add = (rows: Row[]) => (shop: Database) => shop.upsertMany('account', 'id', rows, { ...options, add: ['cents'] })
    const account = (columns: string): string => `create table if not exists account (${columns}, cents integer check (cents >= 0))`

    it('never replaces a row that has the same value in another unique column', async () => {
      const { refusal } = await openShop(
        'sqlite',
        `${account('id text primary key, mail text unique on conflict replace')}; insert into account values ('a', 'x', 5), ('b', 'y', 5)`,
      )
      for (const cents of [1, -1]) expect(await refusal(add([{ id: 'a', mail: 'y', cents }]))).toContain('UNIQUE')
    })

    it('is refused by a BEFORE INSERT trigger', async () => {
      const { refusal } = await openShop(
        'sqlite',
        `${account('id text primary key')}; insert into account values ('a', 900);
        create trigger if not exists cap before insert on account when abs(new.cents) > 100 begin select raise(abort, 'too much'); end`,
      )
      for (const cents of [500, -500]) expect(await refusal(add(amounts(['a', cents])))).toContain('too much')
    })

    it.each([
      ['nocase', 'binary', { A: 1, a: 7 }],
      ['binary', 'nocase', { a: 8 }],
    ])('compares a %s key in the %s collation of its index', async (ofColumn, ofIndex, expected) => {
      const { committed, rowsOf } = await openShop(
        'sqlite',
        `${account(`id text collate ${ofColumn}`)}; create unique index if not exists ids on account (id collate ${ofIndex});
        insert into account values ('a', 7)`,
      )
      await committed(add(amounts(['A', 3], ['A', -2])))
      expect(Object.fromEntries(await rowsOf('select id, cents from account'))).toEqual(expected)
    })

    it('applies each row once if a later row has a negative amount', async () => {
      const { committed, rowsOf } = await openShop('sqlite', account('id text primary key'))
      await committed(add(Array.from({ length: 75 }, (_, at) => ({ id: 'a', cents: at % 36 === 35 ? -10 : 1 }))))
      expect(await rowsOf('select cents from account')).toEqual([[53]])
    })
  })
})
