/** Wraps Headrace's cache and three cache libraries in a common interface. Each library is configured as its documentation recommends. */
import KeyvRedis from '@keyv/redis'
import { createCache as createCacheManager } from 'cache-manager'
import { Cacheable, createKeyv } from 'cacheable'
import { BentoCache, bentostore } from 'bentocache'
import { memoryDriver } from 'bentocache/drivers/memory'
import { redisBusDriver, redisDriver } from 'bentocache/drivers/redis'
import { createCache } from 'headrace/cache'
import { redisCache, redisCacheBus } from 'headrace/redis'
import { Redis } from 'ioredis'

export interface BenchCache {
  get(key: string, load: () => Promise<unknown>): Promise<unknown>
  close(): Promise<unknown>
}

const ttlMs = 3_600_000
export const entriesMax = 100_000

/** The caches configured to use only process memory. No cache copies its values, because the benchmark never modifies them. */
export const inProcess = {
  headrace() {
    const cache = createCache({ ttlMs, entriesMax })
    return { get: (key, load) => cache.get(key, load), close: () => cache.close() }
  },
  bentocache() {
    const memory = bentostore().useL1Layer(memoryDriver({ maxItems: entriesMax, serialize: false }))
    const cache = new BentoCache({ default: 'memory', stores: { memory } })
    return { get: (key, load) => cache.getOrSet({ key, factory: load, ttl: ttlMs }), close: () => cache.disconnectAll() }
  },
  cacheable() {
    const cache = new Cacheable({ ttl: ttlMs, primary: createKeyv({ ttl: ttlMs, useClone: false }) })
    return { get: (key, load) => cache.getOrSet(key, load), close: () => cache.disconnect() }
  },
  'cache-manager'() {
    const cache = createCacheManager({ ttl: ttlMs })
    return { get: (key, load) => cache.wrap(key, load), close: () => cache.disconnect() }
  },
} satisfies Record<string, () => BenchCache>

/** The caches configured with two levels: process memory and Redis. */
export const onRedis = {
  headrace(url: string) {
    const cache = createCache({ ttlMs, store: redisCache({ url }), bus: redisCacheBus({ url }) })
    return { get: (key, load) => cache.get(key, load), close: () => cache.close() }
  },
  bentocache(url: string) {
    const connection = new Redis(url)
    connection.on('error', () => {})
    // The types of bentocache expect the previous major version of ioredis. The methods that bentocache calls are the same in
    // both versions.
    const untypedConnection = connection as never
    const cache = new BentoCache({
      default: 'both',
      stores: {
        both: bentostore()
          .useL1Layer(memoryDriver({ maxItems: entriesMax }))
          .useL2Layer(redisDriver({ connection: untypedConnection }))
          .useBus(redisBusDriver({ connection: connection.options as never })),
      },
    })
    return { get: (key, load) => cache.getOrSet({ key, factory: load, ttl: ttlMs }), close: () => cache.disconnectAll() }
  },
  cacheable(url: string) {
    const cache = new Cacheable({ ttl: ttlMs, secondary: new KeyvRedis(url) })
    cache.on('error', () => {})
    return { get: (key, load) => cache.getOrSet(key, load), close: () => cache.disconnect() }
  },
} satisfies Record<string, (url: string) => BenchCache>

export type OnRedis = keyof typeof onRedis
