/**
 * Compares Headrace's cache with three cache libraries, and with the stores that they are built on: lru-cache and Redis.
 * The keys follow a Zipf distribution with the exponent 0.99, and are built before the measurement starts.
 */
import { createCache } from 'headrace/cache'
import { redisCache } from 'headrace/redis'
import { Redis } from 'ioredis'
import { LRUCache } from 'lru-cache'
import { shifting, zipf } from '../test/support/cache/synthetic-workloads.ts'
import { startRedis } from '../test/support/dev-servers/servers.ts'
import { entriesMax, inProcess, ttlMs } from './cache/contenders.ts'
import { closedLoop, perSecond } from './driver/loops.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { owned } from './servers/databases.ts'

const hotKeys = Array.from({ length: 10_000 }, (_, key) => `product:${key}`)
const seed = 20_251_101
const header = ['measurement', 'result']

const streamOf = (length: number): string[] => Array.from(zipf(seed, hotKeys.length, 0.99, length), (key) => `product:${key}`)
const productOf = (key: string) => ({ key, name: 'a product', price: 1_299, tags: ['red', 'large'] })
const failOnLoad = (): Promise<never> => Promise.reject(new Error('A hit was a miss.'))

async function hitsOf(context: Context, library: keyof typeof inProcess): Promise<Contender> {
  const cache = inProcess[library]()
  context.defer(() => cache.close())
  for (const key of hotKeys) await cache.get(key, async () => productOf(key))
  const stream = streamOf(context.quick ? 10_000 : 150_000)
  const hit = async (): Promise<void> => {
    for (const key of stream) await cache.get(key, failOnLoad)
  }
  return async () => (await perSecond(stream.length, hit)) / 1e6
}

const hits = group({
  open: async (context) => ({
    'headrace': await hitsOf(context, 'headrace'),
    'bentocache': await hitsOf(context, 'bentocache'),
    'cacheable': await hitsOf(context, 'cacheable'),
    'cache-manager': await hitsOf(context, 'cache-manager'),
  }),
  report: ({ of, ratio }) => [
    [
      header,
      ['hits in memory, millions per second', of('headrace')],
      ['… relative to bentocache', ratio('headrace', 'bentocache')],
      ['… to cacheable', ratio('headrace', 'cacheable')],
      ['… to cache-manager', ratio('headrace', 'cache-manager')],
    ],
  ],
})

const syncHits = group({
  async open(context) {
    const [cache, lru] = [createCache({ ttlMs, entriesMax }), new LRUCache<string, object>({ max: entriesMax })]
    context.defer(() => cache.close())
    for (const key of hotKeys) {
      await cache.set(key, productOf(key))
      lru.set(key, productOf(key))
    }
    const stream = streamOf(context.quick ? 10_000 : 2_000_000)
    const hitting = (get: (key: string) => unknown) => () =>
      perSecond(stream.length, async () => {
        for (const key of stream) if (get(key) === undefined) throw new Error('A hit was a miss.')
      })
    return { 'headrace': hitting((key) => cache.getSync(key)), 'lru-cache': hitting((key) => lru.get(key)) }
  },
  report: ({ ratio }) => [[header, ['rate of `getSync()`, relative to lru-cache', ratio('headrace', 'lru-cache')]]],
})

/** Sends the same keys to both caches, which can hold 10,000 of the 100,000 keys. */
const hitRateOver =
  (traceOf: typeof zipf): Contender =>
  async (turn) => {
    const trace = traceOf(seed + turn.round, 100_000, 0.99, turn.quick ? 10_000 : 1_000_000)
    const cache = createCache({ entriesMax: 10_000, bytesMax: 2 ** 30, ttlMs, hotKeysMax: 0 })
    turn.defer(() => cache.close())
    const lru = new LRUCache<string, number>({ max: 10_000 })
    let lead = 0
    for (const number of trace) {
      const key = `k${number}`
      if (cache.getSync(key) !== undefined) lead++
      else void cache.set(key, number)
      if (lru.get(key) !== undefined) lead--
      else lru.set(key, number)
    }
    return (100 * lead) / trace.length
  }

const hitRates = group({
  warmUp: false,
  open: async () => ({ zipf: hitRateOver(zipf), shifting: hitRateOver(shifting) }),
  report: ({ of }) => [
    [header, ["hit rate minus lru-cache's, in percentage points", of('zipf')], ['… if the popular keys shift', of('shifting')]],
  ],
})

const inRedis = group({
  async open(context) {
    const { url } = await owned(context, startRedis())
    const [cache, client] = [createCache({ store: redisCache({ url }), l1: false, ttlMs }), new Redis(url)]
    context.defer(() => cache.close().finally(() => client.disconnect()))
    const keys = hotKeys.slice(0, 1_000)
    for (const key of keys) {
      await cache.get(key, () => productOf(key))
      await client.set(`plain:${key}`, JSON.stringify(productOf(key)))
    }
    const ours = (key: string) => cache.get(key, failOnLoad)
    const plain = async (key: string): Promise<unknown> => JSON.parse((await client.get(`plain:${key}`)) ?? (await failOnLoad()))
    const reading =
      (callers: number, get: (key: string) => Promise<unknown>): Contender =>
      ({ quick }) =>
        closedLoop(quick ? 500 : 20_000, callers, (number) => get(keys[number % keys.length] as string))
    return { 'one': reading(1, ours), 'one-plain': reading(1, plain), 'many': reading(32, ours), 'many-plain': reading(32, plain) }
  },
  report: ({ ratio }) => [
    [
      header,
      ['time of a hit in Redis, relative to a plain GET', ratio('one-plain', 'one')],
      ['… with 32 callers', ratio('many-plain', 'many')],
    ],
  ],
})

export default {
  libraries: ['bentocache', 'cacheable', 'cache-manager', 'lru-cache', 'ioredis'],
  groups: { hits, 'sync-hits': syncHits, 'hit-rates': hitRates, 'redis': inRedis },
} satisfies Bench
