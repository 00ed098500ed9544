/** The tiers beyond this process: the shared stores behind their breakers, and the bus. */
import type { CacheBus, CacheStore, Change } from './contract.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { Core } from './shared-state.ts'
import { Delivery } from './invalidation/invalidator.ts'
import { SafeStore } from './l2/circuit-breaker.ts'
import type { Local } from './local-state.ts'
import type { CacheOptions, NamespaceOptions } from './options.ts'
import { Ring } from './l2/rendezvous-hash.ts'
import { typedJson } from './l2/typed-json.ts'
import { Shared } from './l2/shared-namespace.ts'

export class Tiers {
  readonly #core: Core
  readonly #stores: readonly SafeStore[]
  readonly #ring: Ring<SafeStore> | null
  readonly #bus: CacheBus | null
  readonly #delivery: Delivery
  readonly #locals = new Map<string, Local>()
  readonly #shared: Shared[] = []
  readonly #joined: Promise<void>

  constructor(core: Core, options: CacheOptions) {
    this.#core = core
    const drivers = storesOf(options.store)
    this.#stores = drivers.map((driver) => new SafeStore(driver, core, () => this.#delivery.retry()))
    this.#ring = drivers.length === 0 ? null : new Ring(this.#stores, ({ driver }) => driver.name)
    this.#bus = core.bus
    this.#delivery = new Delivery(core, this.#ring, this.#bus, (namespace) => this.#locals.get(namespace)?.flush())
    this.#joined = this.#join()
    // Told to those who ask `ready`; the bus goes on trying by itself.
    this.#joined.catch(() => {})
  }

  /** Whether there is a store that processes share. */
  get shared(): boolean {
    return this.#ring !== null
  }

  storeOf(key: string): SafeStore | null {
    return this.#ring?.of(key) ?? null
  }

  share(local: Local, options: NamespaceOptions): Shared | null {
    this.#locals.set(local.namespace, local)
    if (this.#ring === null) return null
    const shared = new Shared(this.#core, local, this.#ring, this.#delivery, options.serializer ?? typedJson)
    this.#shared.push(shared)
    return shared
  }

  /** Tells the stores and the other nodes, once `after` is over. */
  async deliver(local: Local, changes: readonly Change[], after: Promise<void> | null = null): Promise<void> {
    if (this.#ring === null && this.#bus === null) return
    await this.#delivery.deliver(local.namespace, changes, after)
    // A read of the store that was under way may have brought the old value, or mark, in the meantime.
    if (this.#ring !== null) {
      for (const change of changes) {
        if (change.version === null || change.kind === 'tag') local.apply(change)
      }
    }
  }

  async ready(): Promise<void> {
    const { life } = this.#core
    await life.during(this.#joined).catch((error: unknown) => {
      // The first try has failed, and a later one may have succeeded.
      if (life.isOver || (this.#bus?.trustedUntil() ?? 0) <= performance.now()) throw error
    })
    for (const shared of this.#shared) {
      if (await life.during(shared.standings.claim(this.#stores))) continue
      if (shared.standings.refused !== null) throw shared.standings.refused
      for (const store of this.#stores) {
        if (store.lastError !== null) throw store.unavailable()
      }
    }
  }

  async close(): Promise<void> {
    for (const store of this.#stores) store.close()
    await Promise.allSettled([this.#bus?.close(), ...this.#stores.map(({ driver }) => driver.close())])
  }

  async #join(): Promise<void> {
    if (this.#bus === null) return
    const { name } = this.#bus
    await this.#bus.join({
      strict: this.#core.bypass,
      apply: ({ namespace, changes }) => {
        const local = this.#locals.get(namespace)
        if (local === undefined) return
        for (const change of changes) local.apply(change)
      },
      lost: (reason) => {
        tell('headrace:notice', () => ({
          app: this.#core.name,
          level: 'warn',
          message: `The cache bus ${name} is disconnected: ${reason}`,
        }))
      },
      regained: (missed) => {
        if (missed) for (const local of this.#locals.values()) local.flush()
        this.#delivery.retry()
        tell('headrace:notice', () => ({
          app: this.#core.name,
          level: 'info',
          message: `The cache bus ${name} is connected${missed ? '; L1 starts empty' : ''}.`,
        }))
      },
    })
  }
}

function storesOf(store: CacheOptions['store']): readonly CacheStore[] {
  if (store === undefined) return []
  const stores = Array.isArray(store) ? (store as readonly CacheStore[]) : [store as CacheStore]
  const names = new Set(stores.map(({ name }) => name))
  if (names.size !== stores.length)
    throw new HeadraceError('option-invalid', 'Two of the cache stores have the same name. Specify each server only once.')
  return stores
}
