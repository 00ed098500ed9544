/** An app in a test of its user: rows put in by hand, a clock of the test, the events that it emitted, and its routes. */
import assert from 'node:assert/strict'
import Fastify from 'fastify'
import { accept, command, defineApp, reject } from 'headrace'
import { headrace } from 'headrace/server'
import { sqlite } from 'headrace/sqlite'
import { createTestApp } from 'headrace/testing'
import { z } from 'zod'

const stock = sqlite('stock', { schema: ['create table concert (name text primary key not null, ends integer not null)'] })

const buy = command('ticket.buy', {
  input: z.object({ concert: z.string() }),
  key: ({ concert }) => concert,
  databases: { stock },
  async run({ input, acceptedAt, databases: { stock } }) {
    const [concert] = await stock.selectIn<{ ends: number }>('concert', 'name', [input.concert])
    if (concert === undefined || acceptedAt > concert.ends) return reject('not-on-sale')
    return accept(null, { emit: [{ topic: 'tickets.sold', message: input }] })
  },
})

let now = 1_000
const shop = defineApp({ name: 'shop', commands: [buy], events: { topics: { 'tickets.sold': {} } }, handlerTimeoutMs: 30_000 })
const app = await createTestApp(shop, { now: () => now })
await app.database(stock).insertMany('concert', [{ name: 'jazz', ends: 2_000 }])
await app.submit(buy, { concert: 'jazz' })
now = 3_000
await app.submit(buy, { concert: 'jazz' })

assert.deepEqual(
  app.outcomes.map(({ status }) => status),
  ['committed', 'rejected'],
)
assert.deepEqual(
  app.events.map(({ topic, key, message }) => ({ topic, key, message })),
  [{ topic: 'tickets.sold', key: 'jazz', message: { concert: 'jazz' } }],
)

const server = Fastify()
await server.register(headrace, { app })
const response = await server.inject({
  method: 'POST',
  url: '/commands/ticket.buy',
  headers: { 'idempotency-key': '1' },
  payload: { concert: 'rock' },
})
assert.equal(response.json().code, 'not-on-sale')
await server.close()
await app.stop()
