/** Tests how the owner determines which rows an app's statement was trying to lock. */
import { expect, it } from 'vitest'
import type { Database } from '../../databases/contract.ts'
import { failedCalls } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { createRowAccesses, type RowSelector, contendedRowsOf } from './contended-rows.ts'

function wanted(...args: [TemplateStringsArray, ...unknown[]]) {
  const error = new HeadraceError('row-locked')
  failedCalls.set(error, { method: 'sql', args })
  const { table, rows } = contendedRowsOf(error)
  return rows !== null && 'parts' in rows ? [table, rows.parts.join('?'), ...rows.values] : [table]
}

it('finds the rows of a simple update, delete or locking select, using only the values of its WHERE clause', () => {
  expect(wanted`update product set n = n - ${3} where id = ${7} and n >= ${4} returning n + ${9}`).toEqual([
    'product',
    'select * from product where id = ? and n >= ?',
    7,
    4,
  ])
  expect(wanted`UPDATE "shop"."item" AS i\nSET n = 1\nWHERE (i.id IN (${1}, ${2}))`).toEqual([
    'shop.item',
    'select * from "shop"."item" AS i where (i.id IN (?, ?))',
    1,
    2,
  ])
  expect(wanted`delete from only cart where id = 1`).toEqual(['cart', 'select * from only cart where id = 1'])
  expect(wanted`delete from cart where id = ${1}`).toEqual(['cart', 'select * from cart where id = ?', 1])
  expect(wanted`select nextval(${'s'}) from cart c where c.id = ${1} for no key update`).toEqual([
    'cart',
    'select * from cart c where c.id = ?',
    1,
  ])
})

it('finds only the table for any other statement', () => {
  expect([
    wanted`update a set n = 1`,
    wanted`update a set n = b.n from b where a.id = b.id`,
    wanted`update a set n = (select 1 where true)`,
    wanted`update a set n = 1 where id = nextval('s')`,
    wanted`update a set n = 1 where "checked"(id)`,
    wanted`update a set n = 1 where checked /* why */ (id)`,
    wanted`update a set n = 1 where id in (table allowed)`,
    wanted`update a join b on a.id = b.id set n = 1 where a.id = 1`,
    wanted`insert into a values (1) on conflict (id) do update set n = 1 where a.n = 0`,
    wanted`select extract(epoch from at) from a for update`,
    wanted`select * from a where id = 1`,
    wanted`select * from a where id = 1 for update nowait`,
  ]).toEqual(Array.from({ length: 12 }, () => ['a']))
})

it.each([
  ['postgres', 'update a set n = 1 where id = 1', 'for no key update'],
  ['postgres', 'select n from a where id = 1 for no key update', 'for no key update'],
  ['postgres', 'select n from a where id = 1 for update', 'for update'],
  ['postgres', 'delete from a where id = 1', 'for update'],
  ['mysql', 'update a set n = 1 where id = 1', 'for update'],
])('on %s the rows of "%s" are locked %s', async (engine, text, lock) => {
  const error = new HeadraceError('row-locked')
  failedCalls.set(error, { method: 'sql', args: [[text]] })
  const database = { sql: async (parts: readonly string[]) => parts.join() } as unknown as Database
  const [access] = createRowAccesses(database, engine, 'a', [contendedRowsOf(error).rows as RowSelector])
  expect(await access?.lock()).toBe(`select * from a where id = 1 ${lock}`)
})
