/** `headrace/cache`: a cache with up to three tiers. It never serves a value below its key's version floor. */
export { type Cache, createCache } from './cache.ts'
export type { HotKey } from './hot-keys.ts'
export { type Cached, cached, type Load, type LoadContext, type LoadMany, type LoadManyContext } from './loading/load-context.ts'
export type { Namespace } from './namespace.ts'
export type { About, CacheOptions, GetOptions, NamespaceOptions, SetOptions } from './options.ts'
export { json, type Serializer } from './l2/codec.ts'
export type { CacheStats } from './stats-contract.ts'
export type { WarmOptions, WarmProgress, WarmReport } from './warm-up.ts'
