/**
 * What each store has said of a namespace: its serializer, and its era.
 *
 * A value is good only in the *era* in which its load began. The era of a
 * namespace is a name that each store keeps; `clear()` changes it. This process
 * knows it as long as the bus is in touch, and asks again from time to time.
 */
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { CacheCore } from '../core.ts'
import type { LocalState } from '../local-state.ts'
import { allKeysTag } from '../invalidation/tags.ts'
import type { Serializer } from './codec.ts'
import { newToken } from './record.ts'
import type { GuardedStore } from './guarded-store.ts'

/** What one store has said of the namespace. */
interface EraState {
  readonly era: string
  /** Names the serializer and the era: what does not begin with it is not read. */
  readonly format: string
  readonly fetchedAt: number
  /** How often L1 had been emptied by then. */
  readonly flushes: number
}

/** How long an era is taken as known while the bus is in touch: asking keeps the store from dropping it. */
const eraTtlMs = 60_000

export class NamespaceEras {
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #serializer: Serializer
  readonly #eras = new Map<GuardedStore, EraState>()
  readonly #pendingFetches = new Map<GuardedStore, { readonly flushes: number; readonly result: Promise<boolean> }>()
  /** Set when another app uses the namespace with another serializer; the store is left out then. */
  refused: HeadraceError | null = null

  constructor(core: CacheCore, local: LocalState, serializer: Serializer) {
    this.#core = core
    this.#local = local
    this.#serializer = serializer
  }

  /** Makes sure that the namespace is written with this serializer only, on all stores. False while one is out, or when it is not so. */
  async claim(stores: readonly GuardedStore[]): Promise<boolean> {
    const results = await Promise.all(stores.map(async (store) => this.stands(store)))
    return results.every(Boolean)
  }

  /** Whether the namespace is ours on this store, and its era is known. Never rejects. */
  stands(store: GuardedStore): true | Promise<boolean> {
    const known = this.#eras.get(store)
    // A `clear()` may have been acknowledged at any moment, also since a question that is on its way.
    if (!this.#core.trusted()) return this.#fetch(store, known)
    if (known !== undefined && this.#isRecent(known, 1)) {
      // Asked in time, so that no hit has to wait for the answer.
      if (!this.#isRecent(known, 0.5)) detach(this.#fetchOnce(store, known))
      return true
    }
    return this.#fetchOnce(store, known)
  }

  /** A question from before L1 was emptied is not joined: its answer may be the era that `clear()` has ended. */
  #fetchOnce(store: GuardedStore, known: EraState | undefined): Promise<boolean> {
    const { flushes } = this.#local
    const pending = this.#pendingFetches.get(store)
    if (pending?.flushes === flushes) return pending.result
    const result = this.#fetch(store, known).finally(() => {
      if (this.#pendingFetches.get(store)?.flushes === flushes) this.#pendingFetches.delete(store)
    })
    this.#pendingFetches.set(store, { flushes, result })
    return result
  }

  /** Whether no `clear()` can have been missed since, but for so many periods. */
  #isRecent({ fetchedAt, flushes }: EraState, periods: number): boolean {
    const ttlMs = this.#core.busInTouch() ? eraTtlMs : this.#core.limits.l1TtlMsWithoutBus
    return flushes === this.#local.flushes && this.#core.now() - fetchedAt < ttlMs * periods
  }

  async #fetch(store: GuardedStore, known: EraState | undefined): Promise<boolean> {
    const { namespace, flushes } = this.#local
    const fetchedAt = this.#core.now()
    const serializerId = this.#serializer.id
    // A store that has dropped the era gets it back from whoever knew it a moment ago: its values are good.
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
    this.refused ??= new HeadraceError(
      'cache-namespace-taken',
      `The cache namespace '${namespace}' is in use with the serializer '${serializer}', but this app has '${serializerId}'. Use another namespace or the same serializer. Until then, the reads of this app bypass the shared store.`,
    )
    const { message } = this.refused
    publish('headrace:notice', () => ({ app: this.#core.name, level: 'error', message }))
    return false
  }

  /** Before a store has answered nothing can be read from it, and what is written is never read. */
  formatOf(store: GuardedStore): string {
    return this.#eras.get(store)?.format ?? this.#serializer.id
  }
}
