// needs: postgres, redis
/** Queues that reuse ids and report cancelled messages, locks in their own schema, and cached values that keep their types. */
import assert from 'node:assert/strict'
import { createCache, json } from 'headrace/cache'
import { createLocks } from 'headrace/lock'
import { postgresLocks, postgresQueue } from 'headrace/postgres'
import { createQueue } from 'headrace/queue'
import { redisCache, redisLocks } from 'headrace/redis'
import { sqliteQueue } from 'headrace/sqlite'

const { POSTGRES_URL, REDIS_URL } = process.env

for (const engine of [sqliteQueue({ file: 'queue.sqlite' }), postgresQueue({ url: POSTGRES_URL, headraceSchema: 'ops' })]) {
  const queue = createQueue({ engine })
  const reports = await queue.declare('reports', { partitions: 1, reusesIds: true })
  assert.equal((await reports.status('ann')).state, 'unknown')
  await queue.consumer.run<number>('reports', ({ value }) => `report for ${value}`)
  for (const year of [2025, 2026]) {
    await queue.producer.publish('reports', year, { id: 'ann' })
    assert.equal((await reports.status('ann', { waitMs: 60_000 })).result, `report for ${year}`)
  }
  await queue.producer.publish('reports', 2027, { id: 'bob', delay: 3_600_000 })
  await reports.cancel(['bob'])
  assert.equal((await reports.status('bob')).state, 'cancelled')
  await queue.close()
}

for (const engine of [redisLocks({ url: REDIS_URL }), postgresLocks({ url: POSTGRES_URL, headraceSchema: 'ops' })]) {
  const locks = createLocks(engine)
  const held = await locks.using('report', () => locks.list({ scan: true }))
  assert.deepEqual(
    held.map(({ key }) => key),
    ['report'],
  )
  await locks.close()
}

const shared = { ttlMs: 60_000, storeTimeoutMs: 10_000, l1: false } as const
const value = { at: new Date(0), seen: new Set(['ann']), stock: new Map([['tea', 5n]]) }
const typed = createCache({ ...shared, store: redisCache({ url: REDIS_URL }) })
await typed.set('shelf', value)
assert.deepEqual(await typed.get('shelf', () => null), value)
await typed.close()

const plain = createCache({ ...shared, store: redisCache({ url: REDIS_URL }) })
const dates = plain.namespace('dates', { serializer: json })
await dates.set('first', new Date(0))
assert.equal(await dates.get('first', () => null), '1970-01-01T00:00:00.000Z')
await plain.close()
