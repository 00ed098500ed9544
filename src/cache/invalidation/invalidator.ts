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
import { everyTag } from './tags.ts'
import { within } from '../../std/async/timeout.ts'
import type { Core } from '../shared-state.ts'
import type { SafeStore } from '../l2/circuit-breaker.ts'
import type { Ring } from '../l2/rendezvous-hash.ts'

interface Pending {
  readonly namespace: string
  readonly change: Change
  /** In force here already, and not to be sent yet. */
  held: boolean
  /** The stores that do not know of it yet. */
  stores: readonly SafeStore[]
  /** Whether the bus has brought it: it does so once more when the last store has it. */
  told: boolean
}

const retryPauseMs = 50
const retryPauseMsMax = 2_000

/** Changes in one call of a retry: all that an outage has left would not get through within the time of one call. */
const retryChangesMax = 200

/** Changes in one call of a store, which has the same time however many they are. */
const callChangesMax = 1_000

const clearing: Change = { kind: 'tag', name: everyTag, version: null }

/** On top of the time that a publisher waits for other nodes. */
const busSlackMs = 1_000

export class Delivery {
  readonly #core: Core
  readonly #ring: Ring<SafeStore> | null
  readonly #bus: CacheBus | null
  readonly #eraEnded: (namespace: string) => void
  /** By namespace, kind and name; of two changes of one name with a version the higher one. */
  readonly #pending = new Map<string, Pending>()
  #cancelRetry: (() => void) | null = null
  #attempt = 0
  #retrying = false

  constructor(core: Core, ring: Ring<SafeStore> | null, bus: CacheBus | null, eraEnded: (namespace: string) => void) {
    this.#eraEnded = eraEnded
    this.#core = core
    this.#ring = ring
    this.#bus = bus
  }

  /** Invalidations without a version that the store does not know of yet: what it holds for them is void. */
  isCut(namespace: string, kind: 'key' | 'tag', name: string): boolean {
    return this.#pending.size > 0 && this.#pending.has(idOf(namespace, { kind, name, version: null }))
  }

  /** Whether the namespace was cleared, and this store does not know of it yet. */
  isCleared(namespace: string, store: SafeStore): boolean {
    return this.#pending.size > 0 && this.#pending.get(idOf(namespace, clearing))?.stores.includes(store) === true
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
      held: after !== null,
      stores: this.#storesOf(namespace, change),
      told: false,
    }))
    // From here on reads of the store know of the cuts.
    const added = batch.filter((item) => this.#remember(item))
    if (after !== null) {
      await after
      for (const item of batch) item.held = false
    }
    try {
      await this.#attemptAll(batch)
    } catch (cause) {
      const { pendingChangesMax } = this.#core.limits
      if (this.#pending.size <= pendingChangesMax || !this.#fold(namespace, added)) throw cause
      throw new HeadraceError(
        'cache-busy',
        `More than ${pendingChangesMax} invalidations are queued for the shared cache (pendingChangesMax). This invalidation has been applied in this process. For other processes, the whole namespace '${namespace}' is cleared instead, as soon as possible. Resend the invalidation if it has a version.`,
        { cause },
      )
    }
  }

  /** Tells the other nodes only: the store knows already. */
  async tell(namespace: string, changes: readonly Change[]): Promise<void> {
    await this.#toBus(changes.map((change) => ({ namespace, change })))
  }

  /** Tries what is left, now. */
  retry(): void {
    this.#cancelRetry?.()
    this.#cancelRetry = null
    if (this.#pending.size > 0) this.#schedule(0)
  }

  #storesOf(namespace: string, { name }: Change): readonly SafeStore[] {
    if (this.#ring === null) return []
    return name === everyTag ? this.#ring.all : [this.#ring.of(`${namespace}:${name}`)]
  }

  /** Puts one `clear()` in the place of those that still wait. False when none does. */
  #fold(namespace: string, items: readonly Pending[]): boolean {
    // A later change of the same name may have the place by now.
    const left = items
      .flatMap(({ change }) => this.#pending.get(idOf(namespace, change)) ?? [])
      .filter(({ change, held }) => change.name !== everyTag && !held)
    if (left.length === 0) return false
    const before = this.#pending.get(idOf(namespace, clearing))
    const stores = new Set(before?.stores)
    for (const item of left) {
      this.#forget(item)
      // The values that carry a tag are on all stores.
      const missed = item.change.kind === 'tag' && item.stores.length > 0 ? this.#storesOf(namespace, clearing) : item.stores
      for (const store of missed) stores.add(store)
    }
    const told = before?.told !== false && left.every((item) => item.told)
    this.#remember({ namespace, change: clearing, held: false, stores: [...stores], told })
    return true
  }

  async #attemptAll(batch: readonly Pending[]): Promise<void> {
    const stores = this.#toStores(batch)
    await Promise.allSettled(stores)
    const done = batch.filter((item) => item.stores.length === 0)
    // Told at each try, the other nodes would drop their values again and again for as long as a store is out.
    const due = batch.filter((item) => item.stores.length === 0 || !item.told)
    const bus = this.#toBus(due).then(() => {
      for (const item of due) item.told = true
      for (const item of done) this.#forget(item)
    })
    const failed = (await Promise.allSettled([...stores, bus])).find((answer) => answer.status === 'rejected')
    if (failed === undefined) return
    this.#schedule(backoffMs(this.#attempt, retryPauseMs, retryPauseMsMax, this.#core.random))
    throw failed.reason
  }

  /** For each store that lacks one of the changes, its answer. */
  #toStores(batch: readonly Pending[]): Promise<void>[] {
    const groups = new Map<SafeStore, Pending[]>()
    for (const item of batch) {
      for (const store of item.stores) {
        const group = groups.get(store)
        if (group === undefined) groups.set(store, [item])
        else group.push(item)
      }
    }
    return [...groups].map(async ([store, items]) => {
      for (let from = 0; from < items.length; from += callChangesMax) await this.#toStore(store, items.slice(from, from + callChangesMax))
    })
  }

  async #toStore(store: SafeStore, items: readonly Pending[]): Promise<void> {
    const changes = items.map(({ namespace, change }) => ({ ...change, name: `${namespace}:${change.name}` }))
    const done = await store.call(async (driver) => {
      await driver.change(changes, this.#core.limits.floorKeepMs)
      return true
    })
    if (done === null) throw store.unavailable()
    for (const item of items) {
      item.stores = item.stores.filter((each) => each !== store)
      if (item.change.name === everyTag) this.#eraEnded(item.namespace)
    }
  }

  async #toBus(batch: readonly Pick<Pending, 'namespace' | 'change'>[]): Promise<void> {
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
    const unavailable = (why: string, cause?: unknown): HeadraceError =>
      new HeadraceError('cache-unavailable', `The cache bus ${bus.name} does not answer: ${why}`, { cause })
    try {
      await within(bus.publish(messages), timeoutMs, () => {
        throw unavailable(`it took longer than ${timeoutMs} ms.`)
      })
    } catch (error) {
      if (HeadraceError.is(error) && (error.code === 'engine-refused' || error.code === 'cache-unavailable')) throw error
      throw unavailable(errorMessage(error), error)
    }
  }

  /** True when it takes a place that was free. */
  #remember(item: Pending): boolean {
    const id = idOf(item.namespace, item.change)
    const known = this.#pending.get(id)
    if (known === undefined || item.change.version === null || (known.change.version ?? 0) < item.change.version)
      this.#pending.set(id, item)
    return known === undefined
  }

  /** A cut is done only with the last one of its name; a raise with any that is as high. */
  #forget(item: Pending): void {
    const id = idOf(item.namespace, item.change)
    const known = this.#pending.get(id)
    if (known === item || (known !== undefined && item.change.version !== null && (known.change.version ?? 0) <= item.change.version))
      this.#pending.delete(id)
  }

  /** A retry that is planned stays as it is: failures that keep coming would put it off for ever. */
  #schedule(ms: number): void {
    if (!this.#retrying) this.#cancelRetry ??= this.#core.life.after(ms, 'idle', () => this.#retryPending())
  }

  async #retryPending(): Promise<void> {
    this.#cancelRetry = null
    this.#retrying = true
    const due = [...this.#pending.values()].filter(({ held }) => !held)
    let failed = false
    for (let from = 0; from < due.length && !this.#core.life.isOver; from += retryChangesMax) {
      try {
        await this.#attemptAll(due.slice(from, from + retryChangesMax))
      } catch {
        // Counted and told by the store; the schedule below tries again.
        failed = true
      }
    }
    this.#attempt = failed ? this.#attempt + 1 : 0
    this.#retrying = false
    if (this.#pending.size > 0) this.#schedule(backoffMs(this.#attempt, retryPauseMs, retryPauseMsMax, this.#core.random))
  }
}

/** Changes with and without a version are two things: neither makes up for the other. */
function idOf(namespace: string, { kind, name, version }: Change): string {
  return `${namespace}\0${kind}\0${version === null ? 'cut' : 'raise'}\0${name}`
}
