import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createTestApp } from 'headrace/testing'
import shop, { add, buy, left } from './app.ts'

// Each test runs the real app on its own SQLite files, so the tests need no server.
// If the app uses PostgreSQL, set TEST_POSTGRES_URL to give each test a scratch database on that server instead.
const start = () => createTestApp(shop, { onSqlite: true, servers: { postgres: process.env.TEST_POSTGRES_URL } })

test('100 buyers at once get no more than there is', async (t) => {
  const app = await start()
  t.after(() => app.stop())
  await app.submit(add, { sku: 'pen', units: 3 })

  const orders = Array.from({ length: 100 }, (_, n) => app.submit(buy, { sku: 'pen', buyer: `buyer-${n}`, units: 1 }))
  const sold = (await Promise.all(orders)).filter(({ status }) => status === 'committed')

  assert.equal(sold.length, 3)
  assert.deepEqual(await app.query(left, { sku: 'pen' }), { sku: 'pen', units: 0 })
})

test('an order that is sent twice counts once', async (t) => {
  const app = await start()
  t.after(() => app.stop())
  await app.submit(add, { sku: 'pen', units: 3 })

  const order = { sku: 'pen', buyer: 'ann', units: 1 }
  const first = await app.submit(buy, order, { id: 'order-1' })

  assert.deepEqual(await app.submit(buy, order, { id: 'order-1' }), first)
  assert.deepEqual(await app.query(left, { sku: 'pen' }), { sku: 'pen', units: 2 })
})
