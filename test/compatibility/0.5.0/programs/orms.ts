/** Drizzle and Kysely in commands and in a query, and `tables` from a Drizzle schema. A rejected command leaves none of its writes. */
import assert from 'node:assert/strict'
import { integer, sqliteTable, text } from 'drizzle-orm/sqlite-core'
import { accept, command, defineApp, query, reject } from 'headrace'
import { drizzleFor, tableOf } from 'headrace/drizzle'
import { kyselyFor } from 'headrace/kysely'
import { sqlite } from 'headrace/sqlite'
import { createTestApp } from 'headrace/testing'
import { z } from 'zod'

const item = sqliteTable('item', { sku: text().primaryKey(), units: integer().notNull() })
const shop = sqlite('shop', { schema: ['create table item (sku text primary key not null, units integer not null)'] })
const drizzle = drizzleFor(shop, { schema: { item } })
const kysely = kyselyFor<{ item: { sku: string; units: number } }>(shop)
const input = z.object({ sku: z.string(), units: z.int() })

const add = command('item.add', {
  input,
  key: ({ sku }) => sku,
  databases: { shop },
  run: async ({ input, databases }) => accept(await drizzle(databases.shop).insert(item).values(input).returning()),
})

const take = command('item.take', {
  input,
  key: ({ sku }) => sku,
  databases: { shop },
  async run({ input, databases }) {
    const { units } = await kysely(databases.shop)
      .updateTable('item')
      .set((row) => ({ units: row('units', '-', input.units) }))
      .where('sku', '=', input.sku)
      .returning('units')
      .executeTakeFirstOrThrow()
    return units < 0 ? reject('sold-out') : accept(units)
  },
})

const sell = command('item.sell', {
  input: z.object({ sku: z.string() }),
  key: ({ sku }) => sku,
  tables: { stock: tableOf(shop, item) },
  async run({ input: { sku }, tables: { stock } }) {
    const row = await stock.get(sku)
    if (row === null || row.units === 0) return reject('sold-out')
    stock.add(sku, { units: -1 })
    return accept()
  },
})

const items = query('item.list', {
  input: z.object({}),
  databases: { shop },
  load: (_, databases) => drizzle(databases.shop).query.item.findMany(),
})

const app = await createTestApp(defineApp({ name: 'shop', commands: [add, take, sell], queries: [items], handlerTimeoutMs: 30_000 }))
const added = await app.submit(add, { sku: 'pen', units: 5 })
assert.deepEqual(added.status === 'committed' && added.result, [{ sku: 'pen', units: 5 }])
assert.equal((await app.submit(take, { sku: 'pen', units: 2 })).status, 'committed')
assert.equal((await app.submit(take, { sku: 'pen', units: 9 })).status, 'rejected')
assert.deepEqual(await app.query(items, {}), [{ sku: 'pen', units: 3 }])
assert.equal((await app.submit(sell, { sku: 'pen' })).status, 'committed')
assert.deepEqual(await kysely(app.database(shop)).selectFrom('item').select('units').execute(), [{ units: 2 }])
await app.stop()
