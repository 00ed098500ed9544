/** `headrace/memcached`: the cache's shared tier on Memcached. */
export { memcachedCache } from '../cache/memcached/store.ts'
export type { MemcachedOptions } from '../cache/memcached/connection.ts'
export type { CacheStore } from '../cache/contract.ts'
