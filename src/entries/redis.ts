/** `headrace/redis`: uses Redis or Valkey for the shared cache, for cache invalidation messages and for locks. */
export { type RedisCacheOptions, redisCache } from '../cache/redis/store.ts'
export { type RedisCacheBusOptions, redisCacheBus } from '../cache/redis/bus.ts'
export type { RedisConnectionOptions } from '../connections/redis/connection.ts'
export { type RedisLocksOptions, redisLocks } from '../lock/redis/engine.ts'
export type { CacheBus, CacheStore } from '../cache/contract.ts'
export type { LockEngine } from '../lock/contract.ts'
