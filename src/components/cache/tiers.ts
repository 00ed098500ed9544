/** The parts of a cache that are outside this process: the shared stores, each behind a circuit breaker, and the invalidation bus. */
import type { CacheBus, CacheStore, Change } from './contract.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CacheCore } from './core.ts'
import { Invalidator } from './invalidation/invalidator.ts'
import { CircuitBreakerStore } from './l2/circuit-breaker-store.ts'
import type { LocalState } from './local-state.ts'
import type { CacheOptions, NamespaceOptions } from './options.ts'
import { RendezvousHash } from './l2/rendezvous-hash.ts'
import { typedJson } from './l2/typed-json.ts'
import { SharedNamespace } from './l2/shared-namespace.ts'

export class Tiers {
  readonly #core: CacheCore
  readonly #stores: readonly CircuitBreakerStore[]
  readonly #shards: RendezvousHash<CircuitBreakerStore> | null
  readonly #bus: CacheBus | null
  readonly #invalidator: Invalidator
  readonly #localStates = new Map<string, LocalState>()
  readonly #shared: SharedNamespace[] = []
  readonly #joined: Promise<void>

  constructor(core: CacheCore, options: CacheOptions) {
    this.#core = core
    const drivers = storesOf(options.store)
    this.#stores = drivers.map((driver) => new CircuitBreakerStore(driver, core, () => this.#invalidator.retry()))
    this.#shards = drivers.length === 0 ? null : new RendezvousHash(this.#stores, ({ driver }) => driver.name)
    this.#bus = core.bus
    this.#invalidator = new Invalidator(core, this.#shards, this.#bus, (namespace) => this.#localStates.get(namespace)?.flush())
    this.#joined = this.#join()
    // `ready()` reports this error to its callers. The bus keeps trying to connect in the background.
    this.#joined.catch(() => {})
  }

  get shared(): boolean {
    return this.#shards !== null
  }

  share(local: LocalState, options: NamespaceOptions): SharedNamespace | null {
    this.#localStates.set(local.namespace, local)
    if (this.#shards === null) return null
    const shared = new SharedNamespace(this.#core, local, this.#shards, this.#invalidator, options.serializer ?? typedJson)
    this.#shared.push(shared)
    return shared
  }

  async deliver(local: LocalState, changes: readonly Change[], after: Promise<void> | null = null): Promise<void> {
    if (this.#shards === null && this.#bus === null) return
    await this.#invalidator.deliver(local.namespace, changes, after)
    // Apply the invalidations again. A concurrent read of the store may have restored the old value, or a tag's old state.
    if (this.#shards !== null) {
      for (const change of changes) {
        if (change.version === null || change.kind === 'tag') local.apply(change)
      }
    }
  }

  async ready(): Promise<void> {
    const { lifetime } = this.#core
    await lifetime.untilClosed(this.#joined).catch((error: unknown) => {
      // The first attempt to join the bus failed, but a later attempt may have succeeded.
      if (lifetime.isClosed || (this.#bus?.trustedUntil() ?? 0) <= performance.now()) throw error
    })
    for (const shared of this.#shared) {
      if (await lifetime.untilClosed(shared.eras.claim(this.#stores))) continue
      if (shared.eras.conflictError !== null) throw shared.eras.conflictError
      for (const store of this.#stores) {
        if (store.lastError !== null) throw store.unavailableError()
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
        const local = this.#localStates.get(namespace)
        if (local === undefined) return
        for (const change of changes) local.apply(change)
      },
      lost: (reason) => {
        notify(this.#core.name, 'warn', `The cache bus ${name} is disconnected: ${reason}`)
      },
      regained: (missed) => {
        if (missed) for (const local of this.#localStates.values()) local.flush()
        this.#invalidator.retry()
        notify(this.#core.name, 'info', `The cache bus ${name} is connected${missed ? '; L1 starts empty' : ''}.`)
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
