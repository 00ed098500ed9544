// needs: redis, memcached
/** A cache alone, two that share Redis and its bus, and two that share Memcached. */
import assert from 'node:assert/strict'
import { cached, createCache } from 'headrace/cache'
import { memcachedCache } from 'headrace/memcached'
import { redisCache, redisCacheBus } from 'headrace/redis'

const { REDIS_URL = '', MEMCACHED_URL = '' } = process.env

const alone = createCache({ ttlMs: 60_000 })
let loads = 0
assert.deepEqual(await Promise.all([1, 2, 3].map(() => alone.get('count', async () => ++loads))), [1, 1, 1])
await alone.get('page', () => cached('hello', { tags: ['author:ann'] }))
assert.equal(alone.getSync('page'), 'hello')
await alone.invalidateTag('author:ann')
assert.equal(alone.getSync('page'), undefined)
await alone.invalidate('stock', 41)
assert.equal(await alone.get('stock', ({ floor }) => cached(floor, { version: 41 })), 41)
await alone.namespace('users').set('count', 'ann')
assert.equal(alone.getSync('count'), 1)
assert.equal(alone.stats().loads, 3)
await alone.close()

const patient = { ttlMs: 60_000, storeTimeoutMs: 10_000 }
for (const open of [
  () => createCache({ ...patient, store: redisCache({ url: REDIS_URL }), bus: redisCacheBus({ url: REDIS_URL }) }),
  () => createCache({ ...patient, store: memcachedCache({ url: MEMCACHED_URL }), l1: false }),
]) {
  const [one, other] = [open(), open()] as const
  await Promise.all([one.ready(), other.ready()])
  await one.set('post', { text: 'hello' })
  assert.deepEqual(await other.get('post', () => ({ text: 'not shared' })), { text: 'hello' })
  await one.invalidate('post')
  assert.deepEqual(await other.get('post', () => ({ text: 'goodbye' })), { text: 'goodbye' })
  await Promise.all([one.close(), other.close()])
}
