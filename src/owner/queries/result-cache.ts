/**
 * Caches the results of an app's queries in this process. Each query has its own namespace, so two queries never share
 * a result or a load, whatever their keys. An invalidation names only a key, and applies to all queries.
 */
import { type Cache, createCache } from '../../components/cache/cache.ts'
import type { Namespace } from '../../components/cache/namespace.ts'
import type { GetOptions } from '../../components/cache/options.ts'
import { detach } from '../../std/async/detach.ts'

export class ResultCache {
  readonly #cache: Cache
  readonly #byQuery = new Map<string, Namespace>()
  /**
   * Counts the invalidations. The batch number cannot serve as their version, because a batch may invalidate its keys
   * twice, and a batch number may be reused after a failover of home.
   */
  #version = 0

  constructor(app: string, bytesMax: number) {
    this.#cache = createCache({ name: app, bytesMax })
  }

  get stats(): ReturnType<Cache['stats']> {
    return this.#cache.stats()
  }

  get<Result>(query: string, key: string, load: () => Promise<Result>, options: GetOptions): Promise<Result> {
    const results = this.#byQuery.getOrInsertComputed(query, () => this.#cache.namespace(query))
    return results.get(key, load, options)
  }

  peek<Result>(query: string, key: string): Result | undefined {
    return this.#byQuery.get(query)?.getSync(key)
  }

  /** Takes effect before it returns. */
  dropIf<Result>(query: string, key: string, isStale: (result: Result) => boolean): void {
    const results = this.#byQuery.get(query)
    const entry = results?.local.index.get(key)
    if (entry !== undefined && isStale(entry.value as Result))
      detach(results?.change([{ kind: 'key', name: key, version: ++this.#version }]))
  }

  /** Takes effect before it returns. A load that started earlier is not cached, and later calls do not share its result. */
  async invalidate(keys: ReadonlySet<string>): Promise<void> {
    const version = ++this.#version
    const unused = new Set(keys)
    const raise = (namespace: Namespace, names: readonly string[]): Promise<void> =>
      namespace.change(names.map((name) => ({ kind: 'key', name, version })))
    const raising: Promise<void>[] = []
    for (const results of this.#byQuery.values()) {
      // Skipping the other keys keeps the version floors from multiplying with the number of queries.
      const used: string[] = []
      for (const key of keys) if (results.local.index.has(key) || results.local.flights.has(key)) used.push(key)
      for (const key of used) unused.delete(key)
      if (used.length > 0) raising.push(raise(results, used))
    }
    // These keys drop nothing, but the cache counts them, and warns if they look like patterns.
    if (unused.size > 0) raising.push(raise(this.#cache, [...unused]))
    await Promise.all(raising)
  }

  clear(): Promise<void> {
    return this.#cache.clear()
  }

  close(): Promise<void> {
    return this.#cache.close()
  }
}
