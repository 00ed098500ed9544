// needs: redis, memcached
/** A cache alone, two that share Redis and its bus, two that share Memcached, and values that keep their types. */
import assert from 'node:assert/strict'
import { cached, createCache, json } from 'headrace/cache'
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

const shelves = createCache({ ...patient, l1: false, store: redisCache({ url: REDIS_URL }) })
const shelf = { at: new Date(0), seen: new Set(['ann']), stock: new Map([['tea', 5n]]) }
await shelves.set('shelf', shelf)
assert.deepEqual(await shelves.get('shelf', () => null), shelf)
const dates = shelves.namespace('dates', { serializer: json })
await dates.set('first', new Date(0))
assert.equal(await dates.get('first', () => null), '1970-01-01T00:00:00.000Z')
await shelves.close()
