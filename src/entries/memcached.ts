/** `headrace/memcached`: uses Memcached as the cache tier that is shared between processes. */
export { memcachedCache } from '../components/cache/memcached/store.ts'
export type { MemcachedOptions } from '../components/cache/memcached/connection.ts'
export type { CacheStore } from '../components/cache/contract.ts'
