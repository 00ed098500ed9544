/** An app in the process of its user: SQL handlers, a batch by hand, a cached query, tenants, a restart, a dead letter. */
import assert from 'node:assert/strict'
import { accept, command, defineApp, HeadraceError, query, reject } from 'headrace'
import { traceCommands } from 'headrace/opentelemetry'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

traceCommands()

const stock = sqlite('stock', { schema: 'create table if not exists item (sku text primary key not null, units integer not null)' })
const orders = sqlite('orders', { schema: 'create table if not exists sale (id text primary key not null, sku text not null)' })
const input = z.object({ sku: z.string(), units: z.int().positive() })
let isShelfBroken = false

const put = command('stock.put', {
  input,
  key: ({ sku }) => sku,
  databases: { stock },
  invalidates: ({ sku }) => [sku],
  async run({ input, databases: { stock } }) {
    if (isShelfBroken) throw new Error('the shelf is broken')
    await stock.upsertMany('item', 'sku', [input], { add: ['units'] })
    return accept()
  },
})

const buy = command('order.buy', {
  input,
  key: ({ sku }) => sku,
  databases: { stock, orders },
  invalidates: ({ sku }) => [sku],
  async load(batch, { stock }) {
    const skus = batch.map(({ input }) => input.sku)
    const rows = await stock.selectIn<{ sku: string; units: number }>('item', 'sku', skus)
    return new Map(rows.map(({ sku, units }) => [sku, units]))
  },
  decide(shelf, { sku, units }) {
    const left = (shelf.get(sku) ?? 0) - units
    if (left < 0) return reject('sold-out')
    shelf.set(sku, left)
    return accept({ left })
  },
  async save(shelf, accepted, { stock, orders }) {
    const items = [...shelf].map(([sku, units]) => ({ sku, units }))
    const sales = accepted.map(({ id, tenant, input }) => ({ id: `${tenant}/${id}`, sku: input.sku }))
    await stock.updateMany('item', 'sku', items)
    await orders.insertMany('sale', sales)
  },
})

const left = query('stock.left', {
  input: z.object({ sku: z.string() }),
  key: ({ sku }) => sku,
  databases: { stock },
  load: async ({ sku }, { stock }) => (await stock.selectIn('item', 'sku', [sku]))[0]?.units ?? 0,
})

const shop = () =>
  defineApp({ name: 'shop', commands: [put, buy], queries: [left], home: orders, retryBaseMs: 1, handlerTimeoutMs: 30_000 })
const one = { sku: 'tea', units: 1 }

let app = shop()
await app.start()
await app.submit(put, { sku: 'tea', units: 5 })
assert.equal(await app.query(left, { sku: 'tea' }), 5)
const first = await app.submit(buy, one, { id: 'k1' })
assert.deepEqual(first.status === 'committed' && first.result, { left: 4 })
await app.submit(buy, one, { id: 'k1', tenant: 'other' })
const rush = await Promise.all([1, 2, 3, 4].map(() => app.submit(buy, one)))
assert.deepEqual(
  rush.map((outcome) => (outcome.status === 'rejected' ? outcome.code : outcome.status)),
  ['committed', 'committed', 'committed', 'sold-out'],
)
await assert.rejects(
  app.submit(buy, { sku: 'tea', units: 2 }, { id: 'k1' }),
  (error) => error instanceof HeadraceError && error.code === 'id-reused' && !error.retryable,
)
await app.stop()

app = shop()
await app.start()
assert.deepEqual(await app.submit(buy, one, { id: 'k1' }), first)
isShelfBroken = true
assert.equal((await app.submit(put, one, { id: 'p2' })).status, 'failed')
const [letter] = await app.deadLetters.list()
assert.equal(letter?.command, 'stock.put')
isShelfBroken = false
await app.deadLetters.redrive(letter.position)
assert.equal((await (await app.enqueue(put, one)).outcome()).status, 'committed')
assert.equal(await app.query(left, { sku: 'tea' }), 2)
assert.equal((await app.status()).counts.dead, 0)
await app.stop()
