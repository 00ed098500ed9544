/**
 * Tracks the serializer and the era that each shared store has recorded for a namespace.
 *
 * The *era* of a namespace is a random token that each store holds, and that `clear()` changes. A value is valid only
 * in the era in which its load started. This process can rely on its cached era as long as the bus is connected, and
 * fetches the era again periodically.
 */
import { detach } from '../../../std/async/detach.ts'
import { notify } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { CacheCore } from '../core.ts'
import type { LocalState } from '../local-state.ts'
import { allKeysTag } from '../invalidation/tags.ts'
import type { Serializer } from './codec.ts'
import { newToken } from './record.ts'
import type { CircuitBreakerStore } from './circuit-breaker-store.ts'

interface EraState {
  readonly era: string
  /** The serializer id and the era. A stored value is read only if its header contains this string. */
  readonly format: string
  readonly fetchedAt: number
  /** The number of times that L1 had been emptied when the fetch of the era started. */
  readonly flushes: number
}

/** How long an era is cached while the bus is connected. Regular fetches also prevent it from expiring in the store. */
const eraTtlMs = 60_000

export class NamespaceEras {
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #serializer: Serializer
  readonly #eras = new Map<CircuitBreakerStore, EraState>()
  readonly #pendingFetches = new Map<CircuitBreakerStore, { readonly flushes: number; readonly result: Promise<boolean> }>()
  /** Set if another app uses the namespace with a different serializer. The store is then bypassed. */
  conflictError: HeadraceError | null = null

  constructor(core: CacheCore, local: LocalState, serializer: Serializer) {
    this.#core = core
    this.#local = local
    this.#serializer = serializer
  }

  /** Registers the serializer on all stores. Returns false if a store is unavailable, or has a different serializer. */
  async claim(stores: readonly CircuitBreakerStore[]): Promise<boolean> {
    const results = await Promise.all(stores.map(async (store) => this.ensureEra(store)))
    return results.every(Boolean)
  }

  /** Returns true if the store has registered this process's serializer, and the era is known. Never rejects. */
  ensureEra(store: CircuitBreakerStore): true | Promise<boolean> {
    const known = this.#eras.get(store)
    // Without the bus, a `clear()` may have completed at any time, even after a pending fetch was sent. So always fetch again.
    if (!this.#core.isTrusted()) return this.#fetch(store, known)
    if (known !== undefined && this.#isRecent(known, 1)) {
      // Refresh the era in the background before it expires, so that no hit has to wait for the fetch.
      if (!this.#isRecent(known, 0.5)) detach(this.#fetchOnce(store, known))
      return true
    }
    return this.#fetchOnce(store, known)
  }

  /** A fetch that started before L1 was emptied is not shared, because it may return the era from before a `clear()`. */
  #fetchOnce(store: CircuitBreakerStore, known: EraState | undefined): Promise<boolean> {
    const { flushes } = this.#local
    const pending = this.#pendingFetches.get(store)
    if (pending?.flushes === flushes) return pending.result
    const result = this.#fetch(store, known).finally(() => {
      if (this.#pendingFetches.get(store)?.flushes === flushes) this.#pendingFetches.delete(store)
    })
    this.#pendingFetches.set(store, { flushes, result })
    return result
  }

  /**
   * Returns true if the era was fetched less than `periods` TTLs ago, and L1 has not been emptied since. Any `clear()`
   * that this process has missed is then at most that old.
   */
  #isRecent({ fetchedAt, flushes }: EraState, periods: number): boolean {
    const ttlMs = this.#core.isBusConnected() ? eraTtlMs : this.#core.limits.l1TtlMsWithoutBus
    return flushes === this.#local.flushes && this.#core.now() - fetchedAt < ttlMs * periods
  }

  async #fetch(store: CircuitBreakerStore, known: EraState | undefined): Promise<boolean> {
    const { namespace, flushes } = this.#local
    const fetchedAt = this.#core.now()
    const serializerId = this.#serializer.id
    // If the store has lost the era, restore the recently fetched era. The values stored under it are still valid.
    const proposed = known !== undefined && this.#isRecent(known, 2) ? known.era : newToken()
    const found = await store.call((driver) =>
      Promise.all([driver.claim(namespace, serializerId), driver.mark(`${namespace}:${allKeysTag}`, proposed)]),
    )
    if (found === null) return false
    const [serializer, { stamp: era }] = found
    if (serializer === serializerId) {
      const last = this.#eras.get(store)
      if (last === undefined || (flushes >= last.flushes && fetchedAt >= last.fetchedAt))
        this.#eras.set(store, { era, format: `${serializerId} ${era}`, fetchedAt, flushes })
      return true
    }
    this.conflictError ??= new HeadraceError(
      'cache-namespace-taken',
      `The cache namespace '${namespace}' is in use with the serializer '${serializer}', but this app has '${serializerId}'. Use another namespace or the same serializer. Until then, the reads of this app bypass the shared store.`,
    )
    const { message } = this.conflictError
    notify(this.#core.name, 'error', message)
    return false
  }

  /**
   * Until the store has returned its era, the format name contains no era. No stored value can then be read, and a
   * value written with that name is never read.
   */
  formatOf(store: CircuitBreakerStore): string {
    return this.#eras.get(store)?.format ?? this.#serializer.id
  }
}
