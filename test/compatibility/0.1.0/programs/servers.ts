// needs: postgres, mariadb, redis, rabbitmq, memcached
/** What the pages of 0.1.0 show of caches, locks, queues and transactions on servers. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { createCache, versioned } from 'headrace/cache'
import { createLocks } from 'headrace/lock'
import { memcachedCache } from 'headrace/memcached'
import { mysql } from 'headrace/mysql'
import { postgres, postgresFenced, postgresFenceSql, postgresLocks, postgresQueue } from 'headrace/postgres'
import { addToOutbox, createInbox, createQueue, inboxSchema, outboxSchema, startOutboxRelay, type Transact } from 'headrace/queue'
import { rabbitmqQueue } from 'headrace/rabbitmq'
import { redisCache, redisCacheBus, redisLocks } from 'headrace/redis'
import { sqliteQueue } from 'headrace/sqlite'
import { type Server, serverMissing, startRedis } from 'headrace/testing'
import { createCoordinator, type Doubt, listDoubts, openSite, resolveDoubt, type Site, showDoubt } from 'headrace/transaction'
import pg from 'pg'

const urlOf = (server: string): string => process.env[`${server}_URL`] as string

async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  for (const end = Date.now() + 60_000; !(await holds()); await sleep(10)) assert.ok(Date.now() < end, 'It never happened.')
}

// Hot keys outlive their cache.
assert.equal(serverMissing('redis'), null)
const redis: Server = await startRedis()
for (const store of [() => redisCache({ url: redis.url }), () => memcachedCache({ server: new URL(urlOf('MEMCACHED')).host })]) {
  const cache = createCache({ store: store(), bus: redisCacheBus({ url: redis.url }), storeTimeoutMs: 10_000 })
  await cache.ready()
  assert.deepEqual(await cache.savedHotKeys(), [])
  for (const key of ['stock:a', 'stock:b']) {
    for (let read = 0; read < 1_000; read++) assert.equal(await cache.get(key, () => versioned(5, 1)), 5)
    await cache.saveHotKeys()
  }
  await cache.close()
  const next = createCache({ store: store(), storeTimeoutMs: 10_000 })
  await next.ready()
  assert.deepEqual((await next.savedHotKeys()).map(({ key }) => key).sort(), ['stock:a', 'stock:b'])
  await next.close()
}
await redis.stop()

// A transaction over two databases.
const stock = postgres('stock', {
  url: urlOf('POSTGRES'),
  schema: `create table if not exists item (sku text primary key, units integer not null); ${inboxSchema.postgres}; ${outboxSchema.postgres}`,
})
const wallet = mysql('wallet', {
  url: urlOf('MARIADB'),
  schema: 'create table if not exists account (name varchar(64) primary key, balance integer not null)',
})
for (const handle of [stock, wallet]) {
  const participant = await handle.connect({})
  await participant.migrate()
  await participant.close()
}
const deployment = `old${process.pid}`
const coordinator = await createCoordinator({ deployment, databases: [stock, wallet], recovery: false })
await coordinator.transaction({ databases: { stock, wallet } }, async ({ databases }) => {
  await databases.wallet.insertMany('account', [{ name: 'ann', balance: 5 }])
  await databases.stock.insertMany('item', [{ sku: 'a', units: 10 }])
})

// One whose home is lost between prepare and decision is ended by a person.
const pool = new pg.Pool({ connectionString: urlOf('POSTGRES') })
const site: Site = await openSite({ deployment, databases: [stock] })
const gid = await coordinator.transaction({ databases: { wallet } }, async (tx) => tx.gid)
const branch = await site.participant('stock').begin({ gid, statementTimeoutMs: 10_000 })
await branch.database.insertMany('item', [{ sku: 'b', units: 1 }])
await branch.prepare()
const doubts: Doubt[] = await listDoubts(site)
assert.ok(doubts.some((doubt) => doubt.gid === gid))
assert.deepEqual([site.deployment, (await showDoubt(site, gid))?.state], [deployment, 'home-unknown'])
await resolveDoubt(site, gid, 'commit')
assert.equal(await showDoubt(site, gid), null)
await site.close()

// A lock with its guard.
await pool.query(postgresFenceSql)
const locks = createLocks(redisLocks({ url: urlOf('REDIS') }))
await locks.using('sku:a', (lease) => postgresFenced(pool, lease, (client) => client.query("update item set units = 9 where sku = 'a'")))
await locks.close()

// From the outbox through PostgreSQL to the inbox.
const transact: Transact = (run) => coordinator.transaction({ databases: { stock } }, ({ databases }) => run(databases.stock))
const placed = createQueue({ engine: postgresQueue({ url: urlOf('POSTGRES') }) })
await placed.declare('placed', { partitions: 2, groups: ['billing'] })
const inbox = createInbox({ engine: 'postgres', transact })
const sell = inbox.once<{ sku: string }>(async ({ value }, database) => {
  await database.addMany('item', 'sku', [{ sku: value.sku, units: -1 }])
})
await placed.consumer.run('placed', sell, { group: 'billing', concurrency: 20 })
await transact((database) => addToOutbox(database, [{ topic: 'placed', key: 'a', message: { sku: 'a' } }]))
const relay = startOutboxRelay({ engine: placed.engine, transact })
await until(async () => (await pool.query('select sum(units) as units from item')).rows[0].units === '9')
await relay.close()
await placed.close()
await coordinator.close()
await pool.end()

// RabbitMQ with locks and a companion, which holds a delayed message of an earlier run.
const earlier = createQueue({ engine: sqliteQueue({ file: 'delays.db' }) })
await earlier.declare('orders', { partitions: 2, groups: ['relay'] })
await earlier.producer.publish('orders', 'earlier', { key: 'a', id: 'order-0', delay: 100 })
await earlier.close()
const epochs = createLocks(postgresLocks({ url: urlOf('POSTGRES') }))
const engine = rabbitmqQueue({ url: urlOf('RABBITMQ') })
const queue = createQueue({ engine, locks: epochs, companion: sqliteQueue({ file: 'delays.db' }) })
await queue.declare('orders', { partitions: 2 })
await queue.producer.publish('orders', 'now', { key: 'a', id: 'order-1' })
await queue.producer.publish('orders', 'later', { key: 'a', id: 'order-2', delay: 100 })
const seen = new Set<string>()
await queue.consumer.run('orders', ({ id, key, value }) => seen.add(`${id} ${key} ${value}`))
await until(() => seen.size === 3)
assert.deepEqual([...seen].sort(), ['order-0 a earlier', 'order-1 a now', 'order-2 a later'])
assert.equal(engine.capabilities.stablePositions, false)
await queue.close()
await epochs.close()
