/**
 * Delivers invalidations to the shared stores and to the other nodes, and retries failed deliveries until they succeed.
 *
 * The stores are updated before the nodes are notified, for two reasons. A node that drops its value must not find the
 * old value, or the old state of a tag, in the store. And a node that joins the bus after the message was sent learns
 * of the invalidation only from the store.
 *
 * If more than `pendingChangesMax` invalidations are pending, further undelivered invalidations are replaced by one
 * `clear()` of their namespace. That `clear()` is sent to the stores that missed them.
 */
import type { CacheBus, Change } from '../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { backoffMs } from '../../../std/async/backoff.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { allKeysTag } from './tags.ts'
import { withTimeout } from '../../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import type { CircuitBreakerStore } from '../l2/circuit-breaker-store.ts'
import type { RendezvousHash } from '../l2/rendezvous-hash.ts'

interface PendingChange {
  readonly namespace: string
  readonly change: Change
  /** True if the invalidation already applies in this process, but must not be sent yet. */
  isDeferred: boolean
  /** The stores that have not received the invalidation yet. */
  stores: readonly CircuitBreakerStore[]
  /** A published invalidation is published once more when all stores have received it. */
  isPublished: boolean
}

const retryPauseMs = 50
const retryPauseMsMax = 2_000

/** The whole backlog of an outage could not be delivered within the timeout of a single call. */
const retryChangesMax = 200

/** The timeout of a call does not grow with its size. */
const callChangesMax = 1_000

const clearAllChange: Change = { kind: 'tag', name: allKeysTag, version: null }

/** The time that publishing may take in addition to `trustMs`. */
const busSlackMs = 1_000

export class Invalidator {
  readonly #core: CacheCore
  readonly #shards: RendezvousHash<CircuitBreakerStore> | null
  readonly #bus: CacheBus | null
  readonly #onEraEnded: (namespace: string) => void
  /** If a key or tag has two invalidations with a version, only the higher version is stored. */
  readonly #pending = new Map<string, PendingChange>()
  #cancelRetry: (() => void) | null = null
  #attempt = 0
  #retrying = false

  constructor(
    core: CacheCore,
    shards: RendezvousHash<CircuitBreakerStore> | null,
    bus: CacheBus | null,
    onEraEnded: (namespace: string) => void,
  ) {
    this.#onEraEnded = onEraEnded
    this.#core = core
    this.#shards = shards
    this.#bus = bus
  }

  /**
   * Returns true if the key or tag has a pending invalidation without a version. The store's data for it must then not
   * be used.
   */
  hasPendingCut(namespace: string, kind: 'key' | 'tag', name: string): boolean {
    return this.#pending.size > 0 && this.#pending.has(idOf(namespace, { kind, name, version: null }))
  }

  hasPendingClear(namespace: string, store: CircuitBreakerStore): boolean {
    return this.#pending.size > 0 && this.#pending.get(idOf(namespace, clearAllChange))?.stores.includes(store) === true
  }

  /** Returns the version of the tag's pending invalidation, or 0 if there is none. */
  pendingFloorOf(namespace: string, tag: string): number {
    return this.#pending.get(idOf(namespace, { kind: 'tag', name: tag, version: 0 }))?.change.version ?? 0
  }

  /**
   * Waits for `after` to resolve, then sends the invalidations. Resolves when they have taken effect on all stores and
   * nodes. Rejects with 'cache-unavailable' or 'cache-busy' if that is not confirmed in time. Delivery is then retried
   * in the background.
   */
  async deliver(namespace: string, changes: readonly Change[], after: Promise<void> | null = null): Promise<void> {
    const batch = changes.map((change) => ({
      namespace,
      change,
      isDeferred: after !== null,
      stores: this.#storesOf(namespace, change),
      isPublished: false,
    }))
    // Record the invalidations before the wait, so that `hasPendingCut` keeps the cache from using the store's data.
    const added = batch.filter((item) => this.#addPending(item))
    if (after !== null) {
      await after
      for (const item of batch) item.isDeferred = false
    }
    try {
      await this.#attemptAll(batch)
    } catch (cause) {
      const { pendingChangesMax } = this.#core.limits
      if (this.#pending.size <= pendingChangesMax || !this.#collapseIntoClear(namespace, added)) throw cause
      throw new HeadraceError(
        'cache-busy',
        `More than ${pendingChangesMax} invalidations are queued for the shared cache (pendingChangesMax). This invalidation has been applied in this process. For other processes, the whole namespace '${namespace}' is cleared instead, as soon as possible. Resend the invalidation if it has a version.`,
        { cause },
      )
    }
  }

  /** Notifies only the other nodes. Use it when the store has already applied the invalidations. */
  async publish(namespace: string, changes: readonly Change[]): Promise<void> {
    await this.#sendToBus(changes.map((change) => ({ namespace, change })))
  }

  retry(): void {
    this.#cancelRetry?.()
    this.#cancelRetry = null
    if (this.#pending.size > 0) this.#scheduleRetry(0)
  }

  #storesOf(namespace: string, { name }: Change): readonly CircuitBreakerStore[] {
    if (this.#shards === null) return []
    return name === allKeysTag ? this.#shards.all : [this.#shards.storeFor(`${namespace}:${name}`)]
  }

  /** Returns false if none of the invalidations was still pending. */
  #collapseIntoClear(namespace: string, items: readonly PendingChange[]): boolean {
    // Look up each invalidation again, because a later invalidation of the same key or tag may have replaced it.
    const remaining = items
      .flatMap(({ change }) => this.#pending.get(idOf(namespace, change)) ?? [])
      .filter(({ change, isDeferred }) => change.name !== allKeysTag && !isDeferred)
    if (remaining.length === 0) return false
    const existingClear = this.#pending.get(idOf(namespace, clearAllChange))
    const stores = new Set(existingClear?.stores)
    for (const item of remaining) {
      this.#removePending(item)
      // If a tag invalidation was missed, clear all stores, because values with that tag can be on any store.
      const missed = item.change.kind === 'tag' && item.stores.length > 0 ? this.#storesOf(namespace, clearAllChange) : item.stores
      for (const store of missed) stores.add(store)
    }
    const isPublished = existingClear?.isPublished !== false && remaining.every((item) => item.isPublished)
    this.#addPending({ namespace, change: clearAllChange, isDeferred: false, stores: [...stores], isPublished })
    return true
  }

  async #attemptAll(batch: readonly PendingChange[]): Promise<void> {
    const stores = this.#sendToStores(batch)
    await Promise.allSettled(stores)
    const done = batch.filter((item) => item.stores.length === 0)
    // Do not publish on every retry, or the nodes would drop their values repeatedly while a store is unavailable.
    const due = batch.filter((item) => item.stores.length === 0 || !item.isPublished)
    const bus = this.#sendToBus(due).then(() => {
      for (const item of due) item.isPublished = true
      for (const item of done) this.#removePending(item)
    })
    const failed = (await Promise.allSettled([...stores, bus])).find((result) => result.status === 'rejected')
    if (failed === undefined) return
    this.#scheduleRetry(backoffMs(this.#attempt, retryPauseMs, retryPauseMsMax, this.#core.random))
    throw failed.reason
  }

  #sendToStores(batch: readonly PendingChange[]): Promise<void>[] {
    const groups = new Map<CircuitBreakerStore, PendingChange[]>()
    for (const item of batch) {
      for (const store of item.stores) {
        const group = groups.get(store)
        if (group === undefined) groups.set(store, [item])
        else group.push(item)
      }
    }
    return [...groups].map(async ([store, items]) => {
      for (let from = 0; from < items.length; from += callChangesMax)
        await this.#sendToStore(store, items.slice(from, from + callChangesMax))
    })
  }

  async #sendToStore(store: CircuitBreakerStore, items: readonly PendingChange[]): Promise<void> {
    const changes = items.map(({ namespace, change }) => ({ ...change, name: `${namespace}:${change.name}` }))
    const done = await store.call(async (driver) => {
      await driver.change(changes, this.#core.limits.floorKeepMs)
      return true
    })
    if (done === null) throw store.unavailableError()
    for (const item of items) {
      item.stores = item.stores.filter((each) => each !== store)
      if (item.change.name === allKeysTag) this.#onEraEnded(item.namespace)
    }
  }

  async #sendToBus(batch: readonly Pick<PendingChange, 'namespace' | 'change'>[]): Promise<void> {
    const bus = this.#bus
    if (bus === null || batch.length === 0) return
    const byNamespace = new Map<string, Change[]>()
    for (const { namespace, change } of batch) {
      const changes = byNamespace.get(namespace)
      if (changes === undefined) byNamespace.set(namespace, [change])
      else changes.push(change)
    }
    const messages = [...byNamespace].map(([namespace, changes]) => ({ namespace, changes }))
    const timeoutMs = bus.trustMs + busSlackMs
    const unavailable = (reason: string, cause?: unknown): HeadraceError =>
      new HeadraceError('cache-unavailable', `The cache bus ${bus.name} does not answer: ${reason}`, { cause })
    try {
      await withTimeout(bus.publish(messages), timeoutMs, () => {
        throw unavailable(`it took longer than ${timeoutMs} ms.`)
      })
    } catch (error) {
      if (HeadraceError.is(error) && (error.code === 'engine-refused' || error.code === 'cache-unavailable')) throw error
      throw unavailable(errorMessage(error), error)
    }
  }

  /** Returns false if an entry with the same id already existed. */
  #addPending(item: PendingChange): boolean {
    const id = idOf(item.namespace, item.change)
    const existing = this.#pending.get(id)
    if (existing === undefined || item.change.version === null || (existing.change.version ?? 0) < item.change.version)
      this.#pending.set(id, item)
    return existing === undefined
  }

  /**
   * An entry without a version is removed only when the latest invalidation without a version is delivered. An entry
   * with a version is removed when any equal or higher version is delivered.
   */
  #removePending(item: PendingChange): void {
    const id = idOf(item.namespace, item.change)
    const existing = this.#pending.get(id)
    if (
      existing === item ||
      (existing !== undefined && item.change.version !== null && (existing.change.version ?? 0) <= item.change.version)
    )
      this.#pending.delete(id)
  }

  /** An existing timer is not reset, because continuous failures would then postpone the retry forever. */
  #scheduleRetry(ms: number): void {
    if (!this.#retrying) this.#cancelRetry ??= this.#core.lifetime.after(ms, 'idle', () => this.#retryPending())
  }

  async #retryPending(): Promise<void> {
    this.#cancelRetry = null
    this.#retrying = true
    const due = [...this.#pending.values()].filter(({ isDeferred }) => !isDeferred)
    let failed = false
    for (let from = 0; from < due.length && !this.#core.lifetime.isClosed; from += retryChangesMax) {
      try {
        await this.#attemptAll(due.slice(from, from + retryChangesMax))
      } catch {
        // The store has already counted and reported the failure. The retry that is scheduled below sends the invalidations again.
        failed = true
      }
    }
    this.#attempt = failed ? this.#attempt + 1 : 0
    this.#retrying = false
    if (this.#pending.size > 0) this.#scheduleRetry(backoffMs(this.#attempt, retryPauseMs, retryPauseMsMax, this.#core.random))
  }
}

/** Invalidations with and without a version get different ids, because neither kind can replace the other. */
function idOf(namespace: string, { kind, name, version }: Change): string {
  return `${namespace}\0${kind}\0${version === null ? 'cut' : 'raise'}\0${name}`
}
