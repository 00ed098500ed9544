/**
 * A namespace of a cache: a group of keys with the same default options and the same serializer.
 *
 * A hit in the in-process tier (L1) takes a short, synchronous path. `loading/miss-handler.ts` handles all other gets.
 */
import type { Change } from './contract.ts'
import {
  getNames,
  checkKey,
  checkVersion,
  type GetOptions,
  type NamespaceOptions,
  resolveGet,
  resolveNamespace,
  resolveSet,
  type SetOptions,
  type Settings,
  ttlOf,
} from './options.ts'
import { findUnknownName } from '../../std/options/option-names.ts'
import { checkNames } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { BatchLoader } from './loading/batch-loader.ts'
import type { Load, LoadResult, Loader, LoadMany } from './loading/load-context.ts'
import { valueForReader } from './defensive-copies.ts'
import type { CacheCore } from './core.ts'
import { type EntryContent, type Entry, shouldRefreshEarly } from './l1/entry.ts'
import { Flight, acceptsStale } from './loading/flight.ts'
import { sampleEvery } from './hot-keys.ts'
import { LocalState } from './local-state.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'
import { MissHandler } from './loading/miss-handler.ts'
import { frequencyMax } from './l1/s3-fifo.ts'
import type { SharedNamespace } from './l2/shared-namespace.ts'
import { allKeysTag, areTagsValid } from './invalidation/tags.ts'
import type { Tiers } from './tiers.ts'
import { type WarmOptions, type WarmReport, warm } from './warm-up.ts'

export class Namespace {
  readonly name: string
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #index: Map<string, Entry>
  readonly #settings: Settings
  readonly #tiers: Tiers
  readonly #shared: SharedNamespace | null
  readonly #missHandler: MissHandler
  readonly #wildcardWarnings = new WildcardWarnings()
  #getsUntilSample = 1

  /** @internal Called by `cache.namespace()`. */
  constructor(name: string, core: CacheCore, tiers: Tiers, options: NamespaceOptions, base: Settings | null) {
    this.name = name
    this.#core = core
    this.#tiers = tiers
    this.#settings = resolveNamespace(options, base)
    this.#local = new LocalState(name, core, {
      freeze: options.freeze ?? true,
      keepBelow: this.#settings.staleAfterRaiseMs > 0,
      sharedTags: tiers.shared,
    })
    this.#index = this.#local.index
    this.#shared = tiers.share(this.#local, options)
    this.#missHandler = new MissHandler(core, this.#local, this.#shared)
  }

  /** @internal */
  get settings(): Settings {
    return this.#settings
  }

  /** @internal */
  get local(): LocalState {
    return this.#local
  }

  /**
   * Returns the value of a key from the nearest tier that has it, or calls `load` if no tier has it.
   *
   * ```ts
   * const product = await cache.get('product:tea', ({ signal }) => readProduct('tea', { signal }), { ttlMs: 60_000 })
   * ```
   *
   * Concurrent gets of a key share one load, across all processes that share a store. All callers also share the value,
   * so the value is frozen. Parts that cannot be frozen (a Date, a Map, a Set, binary data) are copied for each caller.
   *
   * Rejects with the error that `load` threw, or with 'cache-load-timeout', 'cache-below-floor', 'cache-busy',
   * 'cache-key-invalid' or 'wait-aborted'.
   */
  get<T>(key: string, load: Load<T>, options?: GetOptions): Promise<T> {
    const entry = this.#index.get(key)
    if (entry !== undefined) {
      const now = this.#core.coarseNow()
      if (now < entry.plainUntil && options === undefined) {
        this.#countHit(entry)
        return Promise.resolve(entry.value as T)
      }
      // A call with an unknown option is treated as a miss, because only the path of a miss validates the options.
      if (this.#canServe(entry, options, now) && (options === undefined || findUnknownName(options, getNames) === undefined)) {
        this.#countHit(entry)
        if (now >= entry.calmUntil) this.#refreshEarly(entry, load, options, now)
        return Promise.resolve(valueForReader(entry.value) as T)
      }
    }
    return this.#handleMiss(key, { load }, options) as Promise<T>
  }

  /**
   * Returns the value of a key if the in-process tier (L1) has a fresh value at or above the key's version floor.
   *
   * ```ts
   * const cents = cache.getSync<number>('price:tea') ?? (await cache.get('price:tea', () => readPrice('tea')))
   * ```
   *
   * Otherwise returns undefined. Never waits and never loads.
   */
  getSync<T>(key: string): T | undefined {
    const entry = this.#index.get(key)
    if (entry === undefined) return undefined
    const now = this.#core.coarseNow()
    const isPlain = now < entry.plainUntil
    if (!isPlain && !this.#canServe(entry, undefined, now)) return undefined
    this.#countHit(entry)
    return (isPlain ? entry.value : valueForReader(entry.value)) as T
  }

  /**
   * Returns the values of several keys.
   *
   * ```ts
   * const products = await cache.getMany(['tea', 'cup'], async (skus) => {
   *   const rows = await readProducts(skus)
   *   return new Map(rows.map((row) => [row.sku, row]))
   * })
   * ```
   *
   * The keys that no tier has are loaded with a single call to `load`. Keys that do not exist are omitted from the
   * result.
   */
  async getMany<T>(keys: readonly string[], load: LoadMany<T>, options?: GetOptions): Promise<Map<string, T>> {
    if (options !== undefined) checkNames('getMany()', options, getNames)
    if (keys.length > manyKeysMax)
      throw new HeadraceError('option-invalid', `getMany() takes at most ${manyKeysMax} keys at once, not ${keys.length}.`)
    const result = new Map<string, T>()
    const misses: string[] = []
    const now = this.#core.now()
    for (const key of new Set(keys)) {
      const entry = this.#index.get(key)
      if (entry === undefined || !this.#canServe(entry, options, now)) {
        misses.push(key)
        continue
      }
      this.#countHit(entry)
      result.set(key, valueForReader(entry.value) as T)
    }
    if (misses.length > 0) {
      const batch = new BatchLoader(this.#core, load as LoadMany<unknown>)
      const loaders = misses.map((key) => batch.loaderOf(key))
      const values = await Promise.all(misses.map((key, index) => this.#handleMiss(key, loaders[index] as Loader, options)))
      for (const [index, key] of misses.entries()) result.set(key, values[index] as T)
    }
    for (const [key, value] of result) {
      if (value === undefined) result.delete(key)
    }
    return result
  }

  /**
   * Stores a value in all tiers, and resolves when no node serves an older value.
   *
   * ```ts
   * const product = await readProduct('tea')
   * await cache.set('product:tea', product, { version: product.version })
   * ```
   *
   * With a version, it raises the key's version floor to that version, and a value below the floor is not stored.
   * Without a version, it prevents in-flight loads from storing their results, and the last `set` wins.
   */
  async set(key: string, value: unknown, options: SetOptions = {}): Promise<void> {
    checkKey('key', key)
    const { ttlMs, tags } = resolveSet(this.#settings, options)
    for (const tag of tags) checkKey('tag', tag)
    const { version } = options
    if (version !== undefined) checkVersion(version)
    this.#core.lifetime.throwIfClosed()
    const change: Change = { kind: 'key', name: key, version: version ?? null }
    const changes = this.#shared?.orderAfterSets(change)?.changes ?? [change]
    for (const each of changes) this.#local.apply(each)
    // The value is outdated. Still send the invalidation, because the call that raised the floor may not have notified
    // all nodes yet.
    if (version !== undefined && version < this.#local.floors.get(key)) return this.#tiers.deliver(this.#local, [change])
    const freshMs = ttlOf(value, { ttlMs, negativeTtlMs: this.#settings.negativeTtlMs })
    if (this.#shared === null) {
      const snapshots = this.#local.seal(tags)
      this.#storeInL1(
        key,
        { value, version: version ?? this.#local.floorOf(key, snapshots), loadMs: 0, seals: snapshots },
        freshMs,
        version === undefined,
      )
      return this.#tiers.deliver(this.#local, [change])
    }
    // Track the `set` like a load, so that an invalidation that arrives in the meantime keeps the value out of L1.
    const flight = this.#local.flights.watch(key, tags, this.#core)
    let current: LoadResult | null = null
    try {
      const content = await this.#shared.set({ flight, version: change.version, changes }, value, freshMs, this.#settings)
      if (content !== null && this.#local.storable(flight, content.version, content.seals)) current = content
    } finally {
      // Invalidate again, because a concurrent read of the shared store may have put the old value back into L1.
      for (const each of changes) if (each.version === null) this.#local.apply(each)
      this.#local.flights.ended(flight)
    }
    if (current !== null) this.#storeInL1(key, current, freshMs, true)
  }

  /**
   * Invalidates a key.
   *
   * ```ts
   * await cache.invalidate('price:tea')
   * await cache.invalidate('product:tea', 8) // version 7 is never served again
   * ```
   *
   * With a version, it raises the key's version floor to that version, so that no older value is served or stored again,
   * whichever process loaded it. Without a version, it drops the value and prevents in-flight loads from storing their
   * results. The key is not a pattern: use a tag to invalidate many keys.
   *
   * The invalidation takes effect in this process before the call returns. The promise resolves when it has taken
   * effect on all nodes.
   *
   * Rejects with 'cache-unavailable' if the store or the bus did not respond in time. The invalidation still applies in
   * this process, and is sent to the other nodes as soon as they are reachable.
   */
  invalidate(key: string, version?: number): Promise<void> {
    return this.change([{ kind: 'key', name: key, version: version ?? null }])
  }

  /**
   * Like `invalidate`, but invalidates all keys that have the tag.
   *
   * ```ts
   * // The load returned cached(row, { tags: ['brand:acme'] }).
   * await cache.invalidateTag('brand:acme')
   * ```
   */
  invalidateTag(tag: string, version?: number): Promise<void> {
    return this.change([{ kind: 'tag', name: tag, version: version ?? null }])
  }

  /** Like `invalidate`, but invalidates all keys of the namespace. */
  clear(): Promise<void> {
    return this.#change([{ kind: 'tag', name: allKeysTag, version: null }])
  }

  /** Applies several invalidations together, with one message to the shared store and one message to the bus. */
  async change(changes: readonly Change[]): Promise<void> {
    for (const { kind, name, version } of changes) {
      checkKey(kind, name)
      if (version !== null) checkVersion(version)
    }
    for (const change of changes) this.#wildcardWarnings.check(change, this.#local)
    return this.#change(changes)
  }

  async #change(changes: readonly Change[]): Promise<void> {
    this.#core.lifetime.throwIfClosed()
    const waits: Promise<void>[] = []
    const immediate = changes.filter((change) => {
      const ordered = this.#shared?.orderAfterSets(change) ?? null
      for (const each of ordered?.changes ?? [change]) this.#local.apply(each)
      if (ordered !== null) waits.push(this.#tiers.deliver(this.#local, ordered.changes, ordered.stored))
      return ordered === null
    })
    if (immediate.length > 0) waits.push(this.#tiers.deliver(this.#local, immediate))
    await Promise.all(waits)
  }

  /** Returns the key's version floor as known to this process: the lowest version that a cached value of the key may have. */
  floor(key: string): number {
    return this.#local.floors.get(key)
  }

  /**
   * Loads keys into the cache before they are requested.
   *
   * ```ts
   * await cache.warm(['tea', 'cup'], ({ key }) => readProduct(key), { perSecondMax: 100 })
   * ```
   *
   * See `warm-up.ts`.
   */
  warm<T>(keys: Iterable<string> | AsyncIterable<string>, load: Load<T>, options: WarmOptions = {}): Promise<WarmReport> {
    return warm((key, signal) => this.get(key, load, { signal }), keys, options, this.#core)
  }

  #storeInL1(key: string, content: Omit<EntryContent, 'freshUntil'>, freshMs: number, force: boolean): void {
    if (freshMs === 0) return
    const timed = { ...content, freshUntil: this.#core.now() + freshMs }
    this.#local.put(key, this.#shared === null ? timed : this.#shared.limitL1Ttl(timed), this.#settings.earlyRefresh, force)
  }

  #canServe(entry: Entry, options: GetOptions | undefined, now: number): boolean {
    return (
      now < entry.freshUntil &&
      entry.belowSince === 0 &&
      (entry.seals === null || areTagsValid(entry.seals, entry.version)) &&
      (options === undefined || options.minVersion === undefined || entry.version >= options.minVersion) &&
      this.#core.isTrusted()
    )
  }

  #countHit(entry: Entry): void {
    if (entry.frequency < frequencyMax) entry.frequency++
    this.#core.stats.hits++
    if (--this.#getsUntilSample === 0) this.#sample(entry.key)
  }

  #sample(key: string): void {
    // Randomize the sampling interval. A fixed interval would give a biased sample if a program requests its keys in a fixed cycle.
    this.#getsUntilSample = 1 + Math.floor(this.#core.random() * 2 * sampleEvery)
    this.#core.hotKeys?.record(this.name, key)
  }

  #refreshEarly(entry: Entry, load: Load<unknown>, options: GetOptions | undefined, now: number): void {
    const settings = resolveGet(this.#settings, options)
    if (!shouldRefreshEarly(entry.freshUntil, entry.loadMs, settings.earlyRefresh, now, this.#core.random)) return
    if (now < entry.retryAt || this.#local.flights.underWay(entry.key)) return
    if (this.#missHandler.start(entry.key, { load }, settings, 'refresh') instanceof Flight) this.#core.stats.early++
  }

  #handleMiss(key: string, loader: Loader, options: GetOptions | undefined): Promise<unknown> {
    const { stats, now: clock } = this.#core
    let settings: Settings
    try {
      checkKey('key', key)
      settings = resolveGet(this.#settings, options)
      for (const tag of settings.tags) checkKey('tag', tag)
    } catch (error) {
      loader.onSkip?.()
      return Promise.reject(error)
    }
    stats.misses++
    if (--this.#getsUntilSample === 0) this.#sample(key)
    const now = clock()
    const entry = this.#index.get(key)
    const stale = entry === undefined ? null : this.#missHandler.staleIfTrusted(entry, now)
    const staleWindowMs = Math.max(settings.staleMs, settings.staleIfErrorMs)
    const serveStale = (value: unknown): Promise<unknown> => {
      stats.stale++
      return Promise.resolve(valueForReader(value))
    }
    if (stale !== null && entry !== undefined && now < entry.retryAt && acceptsStale(stale, settings, staleWindowMs, now)) {
      loader.onSkip?.()
      return serveStale(stale.value)
    }
    const flight = this.#joinOrStart(key, loader, settings)
    if (!(flight instanceof Flight)) {
      const fallback = stale ?? this.#missHandler.staleWithoutStore(key)
      return fallback !== null && acceptsStale(fallback, settings, staleWindowMs, now) ? serveStale(fallback.value) : Promise.reject(flight)
    }
    if (stale !== null) {
      if (flight.stale === null) flight.offer(stale)
      if (settings.softTimeoutMs === 0 && acceptsStale(stale, settings, settings.staleMs, now)) return serveStale(stale.value)
    }
    return flight.wait(settings, () => this.#joinOrStart(key, loader, settings))
  }

  #joinOrStart(key: string, loader: Loader, settings: Settings): Flight | HeadraceError {
    const joined = this.#local.flights.joinable(key, settings.minVersion, this.#core.isTrusted())
    const flight = joined === null ? this.#missHandler.start(key, loader, settings, 'miss') : (this.#core.admit(false) ?? joined)
    if (joined !== null) this.#core.stats.joined++
    if (joined !== null || !(flight instanceof Flight)) loader.onSkip?.()
    return flight
  }
}

const manyKeysMax = 10_000

const warningsMax = 10

/**
 * Warns about an invalidation whose key or tag looks like a wildcard pattern. Such an invalidation cannot be rejected,
 * because `*` is a valid character in a key. The key may be cached only in another process, or nowhere at the moment.
 */
class WildcardWarnings {
  readonly #warned = new Set<string>()

  /** Call this before the invalidation is applied, because it checks whether the key or tag is still cached. */
  check({ kind, name }: Change, local: LocalState): void {
    if (!name.includes('*') || this.#warned.size >= warningsMax || this.#warned.has(name)) return
    if (kind === 'key' ? local.index.has(name) || local.flights.underWay(name) : local.tags.has(name)) return
    this.#warned.add(name)
    const message = `The cache does not support patterns. ${JSON.stringify(name)} invalidates only the ${kind} of exactly that name, and this process has no such ${kind} in the namespace '${local.namespace}'. To drop many keys, give them one tag and call invalidateTag(), or clear() their namespace.`
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_CACHE_PATTERN' })
  }
}
