/** The types that the user's load functions work with. */
import { type About, checkLoadMetadata } from '../options.ts'
import type { TagSnapshot } from '../invalidation/tags.ts'

export interface LoadContext {
  readonly key: string
  /**
   * The minimum version that the loaded value must have, or 0 if no minimum is known. If a replica has not reached this
   * version, the load should read from the primary.
   */
  readonly floor: number
  /** Aborted when the load times out or the cache is closed. */
  readonly signal: AbortSignal
}

/** A loaded value together with its metadata (version, TTL and tags). Created by `cached`. */
export class Cached<T> {
  readonly value: T
  readonly about: About

  constructor(value: T, about: About) {
    this.value = value
    this.about = about
  }
}

/**
 * Attaches a version, a TTL or tags to the value that a load function returns.
 *
 * ```ts
 * const product = await cache.get('product:tea', async () => {
 *   const row = await readProduct('tea')
 *   return cached(row, { version: row.version, tags: [`brand:${row.brand}`] })
 * })
 * ```
 *
 * Throws 'option-invalid', 'option-unknown' or 'cache-key-invalid'.
 */
export function cached<T>(value: T, about: About): Cached<T> {
  return new Cached(value, checkLoadMetadata(about))
}

/**
 * Loads the value of a key that the cache lacks.
 *
 * ```ts
 * const product = await cache.get('product:tea', ({ signal }) => {
 *   return readProduct('tea', { signal })
 * })
 * ```
 */
export type Load<T> = (context: LoadContext) => Promise<T | Cached<T>> | T | Cached<T>

export interface LoadManyContext {
  /** For each key, the minimum version that its loaded value must have. */
  readonly floors: ReadonlyMap<string, number>
  /** Aborted when the load times out or the cache is closed. */
  readonly signal: AbortSignal
}

/**
 * Loads several keys in one call.
 *
 * ```ts
 * const products = await cache.getMany(['tea', 'cup'], async (skus) => {
 *   const rows = await readProducts(skus)
 *   return new Map(rows.map((row) => [row.sku, row]))
 * })
 * ```
 *
 * A key that is missing from the returned map is treated as nonexistent.
 */
export type LoadMany<T> = (
  keys: readonly string[],
  context: LoadManyContext,
) => Promise<ReadonlyMap<string, T | Cached<T>>> | ReadonlyMap<string, T | Cached<T>>

/** The result of a load, in the form in which the cache tiers store it. */
export interface LoadResult {
  readonly value: unknown
  readonly version: number
  readonly freshMs: number
  readonly loadMs: number
  readonly seals: readonly TagSnapshot[]
}

export interface Loader {
  readonly load: Load<unknown>
  /** True if the key shares one call of the load function. Only that call counts toward `loadsMax`. */
  readonly batched?: boolean
  /** Called as soon as it is certain that this key will not be loaded now, so that the other keys need not wait for it. */
  readonly onSkip?: () => void
}
