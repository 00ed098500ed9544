/** Wraps Headrace's cache and three cache libraries in a common interface. Each library is configured as its documentation recommends. */
import { createCache as createCacheManager } from 'cache-manager'
import { Cacheable, createKeyv } from 'cacheable'
import { BentoCache, bentostore } from 'bentocache'
import { memoryDriver } from 'bentocache/drivers/memory'
import { createCache } from 'headrace/cache'

export interface BenchCache {
  get(key: string, load: () => Promise<unknown>): Promise<unknown>
  close(): Promise<unknown>
}

export const ttlMs = 3_600_000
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
