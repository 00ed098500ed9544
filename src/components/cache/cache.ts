/**
 * A cache with three optional parts: an in-process tier (L1), a store that processes share (L2), and a bus that carries
 * invalidations between the processes.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { CacheCore } from './core.ts'
import type { HotKey } from './hot-keys.ts'
import { checkNamespace, type CacheOptions, type NamespaceOptions, namespaceNames } from './options.ts'
import { Namespace } from './namespace.ts'
import type { CacheStats } from './stats-contract.ts'
import { Tiers } from './tiers.ts'

const mainNamespace = 'main'

export class Cache extends Namespace {
  readonly #core: CacheCore
  readonly #tiers: Tiers
  readonly #namespaces = new Map<string, Namespace>()

  /** @internal */
  constructor(options: CacheOptions, core: CacheCore, tiers: Tiers) {
    super(mainNamespace, core, tiers, namespaceOptionsOf(options), null)
    this.#core = core
    this.#tiers = tiers
    this.#namespaces.set(mainNamespace, this)
  }

  /**
   * Returns a namespace: a separate set of keys with its own defaults, which shares this cache's memory.
   *
   * ```ts
   * const prices = cache.namespace('prices', { ttlMs: 5_000 })
   * const cents = await prices.get('tea', () => readPrice('tea'))
   * await prices.clear()
   * ```
   *
   * A later call with the same name and no options returns the same namespace.
   */
  namespace(name: string, options?: NamespaceOptions): Namespace {
    checkNamespace(name)
    const existing = this.#namespaces.get(name)
    if (existing !== undefined) {
      if (options !== undefined)
        throw new HeadraceError(
          'option-invalid',
          `The cache namespace '${name}' already has options. Pass the options only in the first call of namespace().`,
        )
      return existing
    }
    const created = new Namespace(name, this.#core, this.#tiers, options ?? {}, this.settings)
    this.#namespaces.set(name, created)
    return created
  }

  /**
   * Resolves when the cache has joined the bus and registered with the shared store. Calling this method is optional:
   * gets work immediately, and bypass L2 until the cache is ready. Rejects with the error of the bus or the store.
   */
  ready(): Promise<void> {
    return this.#tiers.ready()
  }

  stats(): Readonly<CacheStats> {
    const { stats, pool, limits } = this.#core
    const { entriesMax, bytesMax } = limits
    return { ...stats, entries: pool.entries, bytes: pool.bytes, entriesMax, bytesMax }
  }

  /** Returns the most frequently requested keys, in descending order of frequency. */
  hotKeys(count?: number): HotKey[] {
    return this.#core.hotKeys?.top(count) ?? []
  }

  /** Invalidates all keys, including the keys of every namespace that this process uses. */
  override async clear(): Promise<void> {
    const others = [...this.#namespaces.values()].filter((each) => each !== this)
    await Promise.all([super.clear(), ...others.map((each) => each.clear())])
  }

  /** Rejects all waiting calls with 'cache-closed', releases the leases of the loads in flight, and closes the store and the bus. */
  close(): Promise<void> {
    const { lifetime, limits, deadlines } = this.#core
    return lifetime.close(async () => {
      const error = this.#core.closedError()
      for (const { local } of this.#namespaces.values()) {
        local.flights.close(error)
        local.flush()
      }
      // Without this wait, other processes would have to wait until the load leases expire.
      if (this.#tiers.shared) await withTimeout(lifetime.settled(), limits.storeTimeoutMs)
      await this.#tiers.close()
      deadlines.close()
    })
  }
}

/** These options apply to the main namespace. The other namespaces inherit only the numeric options. */
function namespaceOptionsOf(options: CacheOptions): NamespaceOptions {
  const picked: Record<string, unknown> = {}
  for (const name of namespaceNames) {
    const value = (options as Record<string, unknown>)[name]
    if (value !== undefined) picked[name] = value
  }
  return picked
}

/**
 * Creates a cache.
 *
 * ```ts
 * const cache = createCache({ ttlMs: 60_000 })
 *
 * const cents = await cache.get('price:tea', () => readPrice('tea'))
 * await cache.invalidate('price:tea') // after a new price has been committed
 * ```
 *
 * Throws 'option-unknown' or 'option-invalid' if an option is wrong.
 */
export function createCache(options: CacheOptions = {}): Cache {
  const core = new CacheCore(options)
  return new Cache(options, core, new Tiers(core, options))
}
