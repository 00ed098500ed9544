/**
 * Brings invalidations to the shared stores and to the other nodes, and keeps
 * those that did not get through until they do.
 *
 * The store comes first: a node that drops its value must not find the old one in the
 * store, nor the old mark of a tag, and a node that joins after the message has gone out
 * learns from the store only.
 */
import type { CacheBus, Change } from './contract.ts'
import { HeadraceError } from '../std/errors.ts'
import { backoffMs } from '../std/backoff.ts'
import { errorMessage } from '../std/thrown.ts'
import { everyTag } from './tags.ts'
import { within } from '../std/within.ts'
import type { Core } from './core.ts'
import type { SafeStore } from './l2/safe-store.ts'
import type { Ring } from './l2/ring.ts'

interface Pending {
  readonly namespace: string
  readonly change: Change
  /** In force here already, and not to be sent yet. */
  held: boolean
}

const retryPauseMs = 50
const retryPauseMsMax = 2_000

/** Changes in one call of a retry: all that an outage has left would not get through within the time of one call. */
const retryChangesMax = 200

/** On top of the time that a publisher waits for other nodes. */
const busSlackMs = 1_000

export class Delivery {
  readonly #core: Core
  readonly #ring: Ring<SafeStore> | null
  readonly #bus: CacheBus | null
  /** By namespace, kind and name; of two changes of one name with a version the higher one. */
  readonly #pending = new Map<string, Pending>()
  #cancelRetry: (() => void) | null = null
  #attempt = 0
  #retrying = false

  constructor(core: Core, ring: Ring<SafeStore> | null, bus: CacheBus | null) {
    this.#core = core
    this.#ring = ring
    this.#bus = bus
  }

  /** Invalidations without a version that the store does not know of yet: what it holds for them is void. */
  isCut(namespace: string, kind: 'key' | 'tag', name: string): boolean {
    return this.#pending.size > 0 && this.#pending.has(idOf(namespace, { kind, name, version: null }))
  }

  /** The floor that a tag is getting, which the store may not know of yet; else 0. */
  floorOf(namespace: string, tag: string): number {
    return this.#pending.get(idOf(namespace, { kind: 'tag', name: tag, version: 0 }))?.change.version ?? 0
  }

  /**
   * Resolves when the changes are in force everywhere; they are sent once `after` is
   * over. Rejects with 'cache-unavailable' when that is not known in time; it goes on trying.
   */
  async deliver(namespace: string, changes: readonly Change[], after: Promise<void> | null = null): Promise<void> {
    if (this.#pending.size + changes.length > this.#core.limits.pendingChangesMax) {
      throw new HeadraceError(
        'cache-busy',
        `More than ${this.#core.limits.pendingChangesMax} invalidations wait for the shared cache (pendingChangesMax). This one is in force in this process only: send it again.`,
      )
    }
    // From here on reads of the store know of the cuts.
    const batch = changes.map((change) => ({ namespace, change, held: after !== null }))
    for (const item of batch) this.#remember(item)
    if (after !== null) {
      await after
      for (const item of batch) item.held = false
    }
    await this.#attemptAll(batch)
  }

  /** Tells the other nodes only: the store knows already. */
  async tell(namespace: string, changes: readonly Change[]): Promise<void> {
    await this.#toBus(changes.map((change) => ({ namespace, change, held: false })))
  }

  /** Tries what is left, now. */
  retry(): void {
    this.#cancelRetry?.()
    this.#cancelRetry = null
    if (this.#pending.size > 0) this.#schedule(0)
  }

  async #attemptAll(batch: readonly Pending[]): Promise<void> {
    const stores = this.#ring === null ? [] : this.#toStores(batch)
    await Promise.allSettled(stores)
    const answers = await Promise.allSettled([...stores, this.#toBus(batch)])
    const failed = answers.find((answer) => answer.status === 'rejected')
    if (failed === undefined) {
      for (const item of batch) this.#forget(item)
      return
    }
    this.#schedule(backoffMs(this.#attempt, retryPauseMs, retryPauseMsMax, this.#core.random))
    throw failed.reason
  }

  /** One call for each store that has one of the keys. */
  #toStores(batch: readonly Pending[]): Promise<void>[] {
    const ring = this.#ring as Ring<SafeStore>
    const groups = new Map<SafeStore, Change[]>()
    for (const { namespace, change } of batch) {
      const name = `${namespace}:${change.name}`
      for (const store of change.name === everyTag ? ring.all : [ring.of(name)]) {
        const group = groups.get(store)
        const full = { ...change, name }
        if (group === undefined) groups.set(store, [full])
        else group.push(full)
      }
    }
    return [...groups].map(async ([store, changes]) => {
      const done = await store.call(async (driver) => {
        await driver.change(changes, this.#core.limits.floorKeepMs)
        return true
      })
      if (done === null) throw store.unavailable()
    })
  }

  async #toBus(batch: readonly Pending[]): Promise<void> {
    const bus = this.#bus
    if (bus === null) return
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

  #remember(item: Pending): void {
    const id = idOf(item.namespace, item.change)
    const known = this.#pending.get(id)
    if (known === undefined || item.change.version === null || (known.change.version ?? 0) < item.change.version)
      this.#pending.set(id, item)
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
