/** A cache: L1 in process, a store that processes share, a bus between them; any of the three can be left out. */
import { loadHotKeys, saveHotKeys } from '../deprecated/cache/hot-keys.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { CacheCore } from './core.ts'
import type { HotKey } from './hot-keys.ts'
import { checkNamespace, type CacheOptions, type NamespaceOptions, namespaceNames } from './options.ts'
import { Namespace } from './namespace.ts'
import type { CacheStats } from './stats.ts'
import { Tiers } from './tiers.ts'

/** The namespace of a cache that is used without naming one. */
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

  /** Keys of their own, with defaults of their own, in the same memory. Asked for again without options, it is the same one. */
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

  /** Joins the bus and makes itself known to the store. Not needed: gets work at once, and without L2 until then. Rejects with what is wrong with either. */
  ready(): Promise<void> {
    return this.#tiers.ready()
  }

  stats(): Readonly<CacheStats> {
    const { stats, pool, limits } = this.#core
    const { entriesMax, bytesMax } = limits
    return { ...stats, entries: pool.entries, bytes: pool.bytes, entriesMax, bytesMax }
  }

  /** The keys that are asked for most, the hottest first. */
  hotKeys(count?: number): HotKey[] {
    return this.#core.hot?.top(count) ?? []
  }

  /** @deprecated Keep what `hotKeys()` returns in a place of your own. */
  saveHotKeys(): Promise<void> {
    return saveHotKeys(this.#tiers, this.hotKeys())
  }

  /** @deprecated Keep what `hotKeys()` returns in a place of your own. */
  savedHotKeys(): Promise<HotKey[]> {
    return loadHotKeys(this.#tiers)
  }

  /** Lets all keys fall, also those of the namespaces that this process uses. As `namespace(…).clear()`. */
  override async clear(): Promise<void> {
    const others = [...this.#namespaces.values()].filter((each) => each !== this)
    await Promise.all([super.clear(), ...others.map((each) => each.clear())])
  }

  /** Ends all waiting with 'cache-closed', gives back the leases of its loads, and closes the store and the bus. */
  close(): Promise<void> {
    const { life: lifetime, limits, deadlines } = this.#core
    return lifetime.close(async () => {
      const error = this.#core.closedError()
      for (const { local } of this.#namespaces.values()) {
        local.flights.close(error)
        local.flush()
      }
      // Other processes would wait for a lease until it runs out.
      if (this.#tiers.shared) await withTimeout(lifetime.settled(), limits.storeTimeoutMs)
      await this.#tiers.close()
      deadlines.close()
    })
  }
}

/** What of the cache's options its main namespace takes, serializer and freezing included; numbers pass to all namespaces. */
function namespaceOptionsOf(options: CacheOptions): NamespaceOptions {
  const picked: Record<string, unknown> = {}
  for (const name of namespaceNames) {
    const value = (options as Record<string, unknown>)[name]
    if (value !== undefined) picked[name] = value
  }
  return picked
}

/** Makes a cache. Throws 'option-unknown' and 'option-invalid'. */
export function createCache(options: CacheOptions = {}): Cache {
  const core = new CacheCore(options)
  return new Cache(options, core, new Tiers(core, options))
}
