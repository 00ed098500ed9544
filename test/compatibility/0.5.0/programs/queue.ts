// needs: postgres, rabbitmq
/** A queue on every engine: order per key, a retry in place, a dead letter. Then tracked jobs, the outbox and the inbox. */
import assert from 'node:assert/strict'
import { setTimeout as pause } from 'node:timers/promises'
import { postgresQueue } from 'headrace/postgres'
import { addToOutbox, createInbox, createQueue, inboxSchema, outboxSchema, startOutboxRelay, Unprocessable } from 'headrace/queue'
import { rabbitmqQueue } from 'headrace/rabbitmq'
import { sqliteQueue, sqliteTransactions } from 'headrace/sqlite'

const { POSTGRES_URL = '', RABBITMQ_URL = '' } = process.env

for (const engine of [sqliteQueue({ file: 'queue.sqlite' }), postgresQueue({ url: POSTGRES_URL }), rabbitmqQueue({ url: RABBITMQ_URL })]) {
  const queue = createQueue({ engine })
  await queue.declare('orders', { partitions: 2 })
  for (const step of [1, 2, 3]) await queue.producer.publish('orders', { step }, { key: 'ann', id: `order-${step}` })
  await queue.producer.publish('orders', { step: 0 }, { key: 'bob', id: 'bad' })

  const seen: number[] = []
  await queue.consumer.run<{ step: number }>('orders', ({ value: { step } }) => {
    if (step === 0) throw new Unprocessable('no such step')
    seen.push(step)
    if (seen.length === 2) throw new Error('once more')
  })
  const orders = await queue.topic('orders')
  const deadline = Date.now() + 60_000
  while ((seen.length < 4 || (await orders.deadLetters()).length === 0) && Date.now() < deadline) await pause(20)
  assert.deepEqual(seen, [1, 2, 2, 3])
  assert.deepEqual(
    (await orders.deadLetters()).map(({ message }) => message.id),
    ['bad'],
  )
  await queue.close()
}

const queue = createQueue({ engine: sqliteQueue({ file: 'jobs.sqlite' }) })
const reports = await queue.declare('reports', { partitions: 1, reusesIds: true })
await queue.consumer.run<number>('reports', ({ value }) => `report for ${value}`)
for (const year of [2025, 2026]) {
  await queue.producer.publish('reports', year, { id: 'ann' })
  assert.equal((await reports.status('ann', { waitMs: 60_000 })).result, `report for ${year}`)
}
await queue.producer.publish('reports', 2027, { id: 'bob', delay: 3_600_000 })
await reports.cancel(['bob'])
assert.equal((await reports.status('bob')).state, 'cancelled')

const { transact } = sqliteTransactions({
  file: 'stock.sqlite',
  schema: `create table if not exists stock (sku text primary key not null, sold integer not null); ${inboxSchema.sqlite}; ${outboxSchema.sqlite}`,
})
await queue.declare('sold', { partitions: 1 })
const count = createInbox({ engine: 'sqlite', transact }).once<{ sku: string }>(async ({ value }, database) => {
  await database.upsertMany('stock', 'sku', [{ sku: value.sku, sold: 1 }], { add: ['sold'] })
})
await queue.consumer.run('sold', count)
await transact((database) => addToOutbox(database, [{ topic: 'sold', key: 'tea', message: { sku: 'tea' } }]))
const relay = startOutboxRelay({ engine: queue.engine, transact })
const counted = () => transact((database) => database.sql`select sku, sold from stock`)
const deadline = Date.now() + 60_000
while ((await counted()).length === 0 && Date.now() < deadline) await pause(20)
assert.deepEqual(await counted(), [{ sku: 'tea', sold: 1 }])
await relay.close()
await queue.close()
