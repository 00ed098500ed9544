/** `headrace/redis`: uses Redis or Valkey for the shared cache, for cache invalidation messages and for locks. */
export { type RedisCacheOptions, redisCache } from '../components/cache/redis/store.ts'
export { type RedisCacheBusOptions, redisCacheBus } from '../components/cache/redis/bus.ts'
export type { RedisConnectionOptions } from '../connections/redis/connection.ts'
export { type RedisLocksOptions, redisLocks } from '../components/lock/redis/engine.ts'
export type { CacheBus, CacheStore } from '../components/cache/contract.ts'
export type { LockEngine } from '../components/lock/contract.ts'
