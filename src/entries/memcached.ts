/** `headrace/memcached`: uses Memcached as the cache tier that is shared between processes. */
export { memcachedCache } from '../cache/memcached/store.ts'
export type { MemcachedOptions } from '../cache/memcached/connection.ts'
export type { CacheStore } from '../cache/contract.ts'
