/** An app behind `serve` and inside a Fastify server, called by `headrace/client` and by plain requests. */
import assert from 'node:assert/strict'
import Fastify from 'fastify'
import { accept, command, defineApp, query, reject } from 'headrace'
import { ClientError, createClient } from 'headrace/client'
import { headrace, serve } from 'headrace/server'
import { sqlite } from 'headrace/sqlite'
import { z } from 'zod'

const shop = sqlite('shop', { schema: 'create table if not exists sold (sku text primary key not null, units integer not null)' })

const buy = command('order.buy', {
  input: z.object({ sku: z.string(), quantity: z.int().positive() }),
  key: ({ sku }) => sku,
  databases: { shop },
  async run({ input: { sku, quantity }, databases: { shop } }) {
    if (quantity > 5) return reject('too-many')
    await shop.upsertMany('sold', 'sku', [{ sku, units: quantity }], { add: ['units'] })
    return accept({ sku })
  },
})

const sold = query('stock.sold', {
  input: z.object({ sku: z.string() }),
  databases: { shop },
  load: async ({ sku }, { shop }) => Number((await shop.selectIn('sold', 'sku', [sku]))[0]?.units ?? 0),
})

const greet = command('user.greet', {
  input: z.object({ name: z.string() }),
  key: ({ name }) => name,
  run: ({ input, tenant }) => accept(`${input.name} of ${tenant}`),
})

const echo = query('input.echo', {
  input: z.object({ count: z.number(), isOpen: z.boolean(), note: z.null(), tags: z.array(z.string()), page: z.object({ size: z.int() }) }),
  load: async (input) => input,
})

const appIn = (dataDir: string) =>
  defineApp({
    name: 'shop',
    commands: [buy, greet],
    queries: [sold, echo],
    identify: { headers: ['x-team'], check: ({ headers }) => ({ tenant: String(headers['x-team'] ?? 'guests') }) },
    dataDir,
    handlerTimeoutMs: 30_000,
  })

async function shopAt(url: string): Promise<void> {
  const client = createClient<ReturnType<typeof appIn>>({ urls: url })
  for (const _ of ['a click', 'another click']) {
    const outcome = await client.order.buy({ sku: 'tea', quantity: 2 }, { id: 'basket-7' })
    assert.equal(outcome.status === 'committed' && outcome.result.sku, 'tea')
  }
  const refused = await client.order.buy({ sku: 'tea', quantity: 6 })
  assert.equal(refused.status === 'rejected' && (refused.code satisfies 'too-many'), 'too-many')
  await assert.rejects(
    client.order.buy({ sku: 'tea', quantity: 0.5 }),
    (error) => error instanceof ClientError && error.code === 'input-invalid' && error.status === 400,
  )
  const greeted = await client.user.greet({ name: 'ann' }, { headers: { 'x-team': 'red' } })
  assert.equal(greeted.status === 'committed' && greeted.result, 'ann of red')
  const input = { count: 1.5, isOpen: false, note: null, tags: ['one'], page: { size: 10 } }
  assert.deepEqual(await client.query.input.echo(input), input)

  const post = (headers: Record<string, string>, body: string) => fetch(`${url}/commands/order.buy`, { method: 'POST', headers, body })
  const one = '{"sku":"tea","quantity":1}'
  const later = await post({ 'content-type': 'application/json', 'idempotency-key': 'k2', prefer: 'respond-async' }, one)
  const location = new URL(later.headers.get('location') ?? `${url}/outcomes/order.buy/k2`, url)
  assert.match(await (await fetch(location, { headers: { accept: 'text/event-stream' } })).text(), /"status":"committed"/)
  const bulk = await post({ 'content-type': 'application/x-ndjson' }, `{"id":"k2","input":${one}}\n{"id":"k3","input":${one}}\n`)
  const lines = (await bulk.text()).trim().split('\n')
  assert.deepEqual(
    lines.map((line) => JSON.parse(line).id),
    ['k2', 'k3'],
  )
  assert.equal(await client.query.stock.sold({ sku: 'tea' }), 4)

  const missing = await fetch(`${url}/outcomes/order.buy/never`)
  assert.deepEqual([missing.status, JSON.parse(await missing.text()).code], [404, 'outcome-missing'])
  assert.equal((await fetch(`${url}/readyz`)).status, 200)
  assert.match(await (await fetch(`${url}/metrics`)).text(), /^headrace_rejections_total\{command="order.buy",code="too-many"\} 1$/m)
}

const running = await serve(appIn('served'), { port: 0, logLevel: 'silent' })
await shopAt(running.url)
await running.close()

const app = appIn('plugged')
const server = Fastify()
await server.register(headrace, { app, prefix: '/shop', bodyBytesMax: 4_096 })
await app.start()
await shopAt(`${await server.listen({ port: 0, host: '127.0.0.1' })}/shop`)
await server.close()
await app.stop()
