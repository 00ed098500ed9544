/** The types that the user's load functions work with, and the batching of many keys into one load call. */
import { type Deferred, deferred } from '../../../std/async/deferred.ts'
import { detach } from '../../../std/async/detach.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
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

/**
 * Combines the loads of many keys into one call. It waits until every key has either requested a load or been skipped,
 * for example because the shared store had its value. Then it loads the requested keys.
 *
 * A skipped key can still need a load later, if the value that it found was too old. Such a key is loaded together with
 * all other keys that request a load in the same turn of the event loop.
 */
export class BatchLoader {
  readonly #core: CacheCore
  readonly #load: LoadMany<unknown>
  #undecided = 0
  #isRunScheduled = false
  #requests = new Map<string, { readonly floor: number; readonly signal: AbortSignal; readonly result: Deferred<unknown> }>()

  constructor(core: CacheCore, load: LoadMany<unknown>) {
    this.#core = core
    this.#load = load
  }

  loaderOf(key: string): Loader {
    this.#undecided++
    let decided = false
    const decide = (): void => {
      if (decided) return
      decided = true
      this.#undecided--
      this.#runIfDecided()
    }
    return {
      batched: true,
      onSkip: decide,
      load: ({ floor, signal }) => {
        const result = deferred<unknown>()
        this.#requests.set(key, { floor, signal, result })
        if (decided) this.#scheduleRun()
        else decide()
        return result.promise
      },
    }
  }

  #scheduleRun(): void {
    if (this.#isRunScheduled) return
    this.#isRunScheduled = true
    setImmediate(() => {
      this.#isRunScheduled = false
      this.#runIfDecided()
    })
  }

  #runIfDecided(): void {
    if (this.#undecided === 0 && !this.#isRunScheduled && this.#requests.size > 0) detach(this.#run())
  }

  async #run(): Promise<void> {
    const requests = this.#requests
    this.#requests = new Map()
    // Drop the keys that were aborted while they waited. Otherwise their signals would abort the load of the other keys.
    for (const [key, { signal }] of requests) if (signal.aborted) requests.delete(key)
    if (requests.size === 0) return
    const floors = new Map<string, number>()
    for (const [key, { floor }] of requests) floors.set(key, floor)
    const signal = AbortSignal.any([...requests.values()].map((one) => one.signal))
    try {
      const values = await this.#loadWithinLimit([...requests.keys()], { floors, signal })
      for (const [key, { result }] of requests) result.resolve(values.get(key))
    } catch (error) {
      for (const { result } of requests.values()) result.reject(error)
    }
  }

  /** The call counts as one load toward `loadsMax`, until it finishes or is aborted. */
  async #loadWithinLimit(keys: readonly string[], context: LoadManyContext): Promise<ReadonlyMap<string, unknown>> {
    const refusal = this.#core.admitLoad()
    if (refusal !== null) throw refusal
    const { signal } = context
    this.#core.stats.loading++
    try {
      return await withAbort(Promise.resolve(this.#load(keys, context)), signal, () => {
        throw signal.reason
      })
    } finally {
      this.#core.stats.loading--
    }
  }
}
