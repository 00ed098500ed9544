/**
 * Brings invalidations to the shared stores and to the other nodes, and keeps
 * those that did not get through until they do.
 *
 * The store comes first: a node that drops its value must not find the old one in the
 * store, nor the old mark of a tag, and a node that joins after the message has gone out
 * learns from the store only.
 *
 * Past `pendingChangesMax`, what does not get through is kept as one `clear()` of its
 * namespace, for the stores that have missed it.
 */
import type { CacheBus, Change } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs } from '../../std/async/backoff.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { allKeysTag } from './tags.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import type { GuardedStore } from '../l2/guarded-store.ts'
import type { RendezvousHash } from '../l2/rendezvous-hash.ts'

interface PendingChange {
  readonly namespace: string
  readonly change: Change
  /** In force here already, and not to be sent yet. */
  isDeferred: boolean
  /** The stores that do not know of it yet. */
  stores: readonly GuardedStore[]
  /** Whether the bus has brought it: it does so once more when the last store has it. */
  isPublished: boolean
}

const retryPauseMs = 50
const retryPauseMsMax = 2_000

/** Changes in one call of a retry: all that an outage has left would not get through within the time of one call. */
const retryChangesMax = 200

/** Changes in one call of a store, which has the same time however many they are. */
const callChangesMax = 1_000

const clearAllChange: Change = { kind: 'tag', name: allKeysTag, version: null }

/** On top of the time that a publisher waits for other nodes. */
const busSlackMs = 1_000

export class Invalidator {
  readonly #core: CacheCore
  readonly #shards: RendezvousHash<GuardedStore> | null
  readonly #bus: CacheBus | null
  readonly #onEraEnded: (namespace: string) => void
  /** By namespace, kind and name; of two changes of one name with a version the higher one. */
  readonly #pending = new Map<string, PendingChange>()
  #cancelRetry: (() => void) | null = null
  #attempt = 0
  #retrying = false

  constructor(core: CacheCore, shards: RendezvousHash<GuardedStore> | null, bus: CacheBus | null, onEraEnded: (namespace: string) => void) {
    this.#onEraEnded = onEraEnded
    this.#core = core
    this.#shards = shards
    this.#bus = bus
  }

  /** Invalidations without a version that the store does not know of yet: what it holds for them is void. */
  isCut(namespace: string, kind: 'key' | 'tag', name: string): boolean {
    return this.#pending.size > 0 && this.#pending.has(idOf(namespace, { kind, name, version: null }))
  }

  /** Whether the namespace was cleared, and this store does not know of it yet. */
  isCleared(namespace: string, store: GuardedStore): boolean {
    return this.#pending.size > 0 && this.#pending.get(idOf(namespace, clearAllChange))?.stores.includes(store) === true
  }

  /** The floor that a tag is getting, which the store may not know of yet; else 0. */
  floorOf(namespace: string, tag: string): number {
    return this.#pending.get(idOf(namespace, { kind: 'tag', name: tag, version: 0 }))?.change.version ?? 0
  }

  /**
   * Resolves when the changes are in force everywhere; they are sent once `after` is
   * over. Rejects with 'cache-unavailable' or 'cache-busy' when that is not known in time; it goes on trying.
   */
  async deliver(namespace: string, changes: readonly Change[], after: Promise<void> | null = null): Promise<void> {
    const batch = changes.map((change) => ({
      namespace,
      change,
      isDeferred: after !== null,
      stores: this.#storesOf(namespace, change),
      isPublished: false,
    }))
    // From here on reads of the store know of the cuts.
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

  /** Tells the other nodes only: the store knows already. */
  async tell(namespace: string, changes: readonly Change[]): Promise<void> {
    await this.#sendToBus(changes.map((change) => ({ namespace, change })))
  }

  /** Tries what is left, now. */
  retry(): void {
    this.#cancelRetry?.()
    this.#cancelRetry = null
    if (this.#pending.size > 0) this.#scheduleRetry(0)
  }

  #storesOf(namespace: string, { name }: Change): readonly GuardedStore[] {
    if (this.#shards === null) return []
    return name === allKeysTag ? this.#shards.all : [this.#shards.of(`${namespace}:${name}`)]
  }

  /** Puts one `clear()` in the place of those that still wait. False when none does. */
  #collapseIntoClear(namespace: string, items: readonly PendingChange[]): boolean {
    // A later change of the same name may have the place by now.
    const remaining = items
      .flatMap(({ change }) => this.#pending.get(idOf(namespace, change)) ?? [])
      .filter(({ change, isDeferred }) => change.name !== allKeysTag && !isDeferred)
    if (remaining.length === 0) return false
    const existingClear = this.#pending.get(idOf(namespace, clearAllChange))
    const stores = new Set(existingClear?.stores)
    for (const item of remaining) {
      this.#removePending(item)
      // The values that carry a tag are on all stores.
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
    // Told at each try, the other nodes would drop their values again and again for as long as a store is out.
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

  /** For each store that lacks one of the changes, its answer. */
  #sendToStores(batch: readonly PendingChange[]): Promise<void>[] {
    const groups = new Map<GuardedStore, PendingChange[]>()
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

  async #sendToStore(store: GuardedStore, items: readonly PendingChange[]): Promise<void> {
    const changes = items.map(({ namespace, change }) => ({ ...change, name: `${namespace}:${change.name}` }))
    const done = await store.call(async (driver) => {
      await driver.change(changes, this.#core.limits.floorKeepMs)
      return true
    })
    if (done === null) throw store.unavailable()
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

  /** True when it takes a place that was free. */
  #addPending(item: PendingChange): boolean {
    const id = idOf(item.namespace, item.change)
    const existing = this.#pending.get(id)
    if (existing === undefined || item.change.version === null || (existing.change.version ?? 0) < item.change.version)
      this.#pending.set(id, item)
    return existing === undefined
  }

  /** A cut is done only with the last one of its name; a raise with any that is as high. */
  #removePending(item: PendingChange): void {
    const id = idOf(item.namespace, item.change)
    const existing = this.#pending.get(id)
    if (
      existing === item ||
      (existing !== undefined && item.change.version !== null && (existing.change.version ?? 0) <= item.change.version)
    )
      this.#pending.delete(id)
  }

  /** A retry that is planned stays as it is: failures that keep coming would put it off for ever. */
  #scheduleRetry(ms: number): void {
    if (!this.#retrying) this.#cancelRetry ??= this.#core.life.after(ms, 'idle', () => this.#retryPending())
  }

  async #retryPending(): Promise<void> {
    this.#cancelRetry = null
    this.#retrying = true
    const due = [...this.#pending.values()].filter(({ isDeferred }) => !isDeferred)
    let failed = false
    for (let from = 0; from < due.length && !this.#core.life.isClosed; from += retryChangesMax) {
      try {
        await this.#attemptAll(due.slice(from, from + retryChangesMax))
      } catch {
        // Counted and told by the store; the schedule below tries again.
        failed = true
      }
    }
    this.#attempt = failed ? this.#attempt + 1 : 0
    this.#retrying = false
    if (this.#pending.size > 0) this.#scheduleRetry(backoffMs(this.#attempt, retryPauseMs, retryPauseMsMax, this.#core.random))
  }
}

/** Changes with and without a version are two things: neither makes up for the other. */
function idOf(namespace: string, { kind, name, version }: Change): string {
  return `${namespace}\0${kind}\0${version === null ? 'cut' : 'raise'}\0${name}`
}
