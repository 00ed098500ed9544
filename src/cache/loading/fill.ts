/**
 * How a miss becomes a value: shared store, lease, load, fill.
 *
 *     read the shared store ── a hit ──────────────────────────────> answer
 *        │ none, old, or below the floor
 *        ▼
 *     ask for the lease ── filled meanwhile ──> answer
 *        │        └─ another loads ──> wait for its push, ask again
 *        ▼ leased
 *     load ── below the floor it was given ──> load again
 *        ▼
 *     fill the store, keep it in L1, answer
 *
 * A store that does not answer is left out: the load runs alone. What a load
 * returns is stored only at or above the floor of its key as it stands then
 * (`cache/invalidation/version-floors.ts`): that keeps a fill from bringing back an old value.
 */
import { ioTimeout } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { withAbort } from '../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import { type Entry, shouldRefreshEarly } from '../l1/entry.ts'
import { Flight, type StaleValue } from './single-flight.ts'
import { type Settings, ttlOf } from '../options.ts'
import { Cached, type Load, type LoadResult, type Loader } from './load-context.ts'
import type { LocalState } from '../local-state.ts'
import type { LoadLease, SharedNamespace, SharedValue } from '../l2/shared-namespace.ts'
import { invalidStamp, type TagSnapshot, highestTagFloor, areTagsValid } from '../invalidation/tags.ts'

/** A load below its floor is repeated after this pause, doubling up to the second. */
const repeatPauseMs = 2
const repeatPauseMsMax = 200

const noSnapshots: readonly TagSnapshot[] = Object.freeze([])

/** What a flight is for: a caller who has nothing, or a value that is to be replaced before its end. */
export type LoadPurpose = 'miss' | 'refresh'

export class Filler {
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #shared: SharedNamespace | null
  /** Whether other processes invalidate without a word to this one, and a get is to see it all the same. */
  readonly #missesInvalidations: boolean
  /** Whether only the store knows what has become of a value in L1. */
  readonly #mustRevalidate: boolean

  constructor(core: CacheCore, local: LocalState, shared: SharedNamespace | null) {
    this.#core = core
    this.#local = local
    this.#shared = shared
    this.#missesInvalidations = core.bus === null && !core.l1
    this.#mustRevalidate = core.bus === null && core.l1 && shared !== null
  }

  /** The entry as a stale value, if it may be served without a question to the store. */
  staleIfTrusted(entry: Entry, now: number): StaleValue | null {
    // In the pause after a failed load the store has just been asked.
    const known = this.#mustRevalidate ? now < entry.retryAt : this.#core.trusted()
    return known ? this.#local.staleOf(entry, now) : null
  }

  /** The stale value of a key whose store cannot be asked, being out or behind a bound: what L1 has is the best that is known. */
  staleWithoutStore(key: string): StaleValue | null {
    const entry = this.#mustRevalidate ? this.#local.index.get(key) : undefined
    return entry === undefined ? null : this.#local.staleOf(entry, this.#core.now())
  }

  /** Starts a flight, unless the loads are at their bound. */
  start(key: string, loader: Loader, settings: Settings, purpose: LoadPurpose): Flight | HeadraceError {
    const refusal = this.#core.admit(loader.batched !== true)
    if (refusal !== null) return refusal
    const flight = new Flight(key, settings.minVersion, this.#core, this.#local.forMany)
    if (loader.batched !== true) this.#core.stats.loading++
    const hasStarted = this.#local.flights.start(flight, () => detach(this.#run(flight, loader, settings, purpose)))
    // The other keys of its batch do not wait for the loads that are in its way.
    if (!hasStarted) loader.onSkip?.()
    return flight
  }

  async #run(flight: Flight, loader: Loader, settings: Settings, purpose: LoadPurpose): Promise<void> {
    const { stats } = this.#core
    const end = (): void => {
      if (loader.batched !== true) stats.loading--
      this.#local.flights.remove(flight)
    }
    let shouldRefresh = false
    try {
      const shared = this.#shared
      if (shared === null) flight.seals = this.#local.seal(settings.tags)
      const found =
        shared === null
          ? await this.#loadWithoutStore(flight, loader, settings)
          : await this.#fillFromStore(shared, flight, loader, settings, purpose)
      shouldRefresh = found.shouldRefresh
      end()
      flight.resolve(found.value)
    } catch (error) {
      const entry = this.#local.index.get(flight.key)
      const pauseMs = this.#mustRevalidate ? Math.min(settings.errorPauseMs, this.#core.limits.l1TtlMsWithoutBus) : settings.errorPauseMs
      if (entry !== undefined) entry.retryAt = this.#core.now() + pauseMs
      end()
      flight.reject(error)
    } finally {
      loader.onSkip?.()
    }
    if (shouldRefresh && !this.#local.flights.isLoading(flight.key)) this.start(flight.key, loader, settings, 'refresh')
  }

  async #loadWithoutStore(flight: Flight, loader: Loader, settings: Settings): Promise<FillResult> {
    const stale = flight.stale === null ? this.staleWithoutStore(flight.key) : null
    if (stale !== null) flight.offer(stale)
    const loaded = await this.#load(flight, loader, settings, 0)
    this.#storeInL1(flight, loaded, settings)
    return { value: loaded.value, shouldRefresh: false }
  }

  async #fillFromStore(
    shared: SharedNamespace,
    flight: Flight,
    loader: Loader,
    settings: Settings,
    purpose: LoadPurpose,
  ): Promise<FillResult> {
    const { key } = flight
    if (purpose === 'miss') {
      flight.answering = this.#missesInvalidations
      const read = await shared.read(key)
      if (read !== null) {
        const value = shared.decode(key, read)
        // Awaited only where there are tags: a hit in the store should cost little more than the trip.
        const found =
          value.tags.length === 0
            ? this.#useIfValid(shared, flight, value, noSnapshots, settings)
            : await this.#useStoredValue(shared, flight, value, settings)
        if (found !== null) return found
      }
      flight.answering = false
      // A store that did not answer is not asked for a lease as well: one timeout is enough.
      if (read === null) return this.#loadWithoutStore(flight, loader, settings)
    }
    return this.#core.life.track(this.#fillWithLease(shared, flight, loader, settings, purpose))
  }

  async #fillWithLease(
    shared: SharedNamespace,
    flight: Flight,
    loader: Loader,
    settings: Settings,
    purpose: LoadPurpose,
  ): Promise<FillResult> {
    const { key } = flight
    let refresh = purpose === 'refresh'
    const deadline = this.#core.now() + settings.loadTimeoutMs
    for (;;) {
      this.#core.life.throwIfClosed()
      flight.answering = this.#missesInvalidations
      const lease = await shared.lease(key, this.#local.floors.get(key), flight.minVersion, refresh, settings)
      if (lease === null || lease.state === 'leased') {
        flight.answering = false
        return lease === null
          ? this.#loadWithoutStore(flight, loader, settings)
          : this.#loadUnderLease(shared, flight, loader, settings, lease)
      }
      const found = await this.#useStoredValue(shared, flight, lease.read, settings)
      if (found !== null && !(refresh && lease.state === 'wait')) {
        if (lease.state === 'wait') detach(lease.filled(0))
        return found
      }
      flight.answering = false
      // Somebody loads it already: an early refresh has nothing more to do.
      if (purpose === 'refresh' && lease.state === 'wait' && flight.waiters === 0) {
        detach(lease.filled(0))
        flight.open = false
        // Else every hit would ask the store again for as long as that load takes.
        const entry = this.#local.index.get(key)
        if (entry !== undefined) entry.retryAt = Math.min(this.#core.now() + this.#core.limits.leaseMs, entry.freshUntil)
        return { value: undefined, shouldRefresh: false }
      }
      const leftMs = Math.max(deadline - this.#core.now(), 0)
      if (lease.state === 'wait') {
        loader.onSkip?.()
        await lease.filled(leftMs, flight.signal)
      }
      if (leftMs === 0)
        throw new HeadraceError(
          'cache-load-timeout',
          `The load of cache key ${JSON.stringify(key)} by another process did not finish within loadTimeoutMs (${settings.loadTimeoutMs}).`,
        )
      // Fresh by its time and floor, yet not good here: one of its tags has fallen.
      refresh = lease.state === 'hit'
    }
  }

  /** Takes the value of the shared store when it is good, else offers it as stale. */
  async #useStoredValue(shared: SharedNamespace, flight: Flight, read: SharedValue, settings: Settings): Promise<FillResult | null> {
    return this.#useIfValid(shared, flight, read, read.tags.length === 0 ? noSnapshots : await shared.sealsOf(read), settings)
  }

  #useIfValid(
    shared: SharedNamespace,
    flight: Flight,
    { content, belowSince, floor }: SharedValue,
    snapshots: readonly TagSnapshot[] | null,
    settings: Settings,
  ): FillResult | null {
    // A tag may have fallen since the seals were looked at.
    const validSnapshots = snapshots !== null && areTagsValid(snapshots, Number.MAX_SAFE_INTEGER) ? snapshots : null
    flight.seals = validSnapshots ?? noSnapshots
    if (content === null || validSnapshots === null) {
      if (this.#mustRevalidate) this.#local.forget(flight.key)
      return null
    }
    const now = this.#core.now()
    const requiredVersion = Math.max(this.#local.floorOf(flight.key, validSnapshots), flight.minVersion, floor)
    if (!areTagsValid(validSnapshots, content.version) || content.version < requiredVersion || content.freshUntil <= now) {
      if (this.#mustRevalidate) {
        // Should the load fail, what is in L1 stands in for a while: that must be what the store has.
        this.#local.forget(flight.key)
        if (content.version >= floor && this.#local.storable(flight, content.version, validSnapshots))
          this.#local.put(flight.key, shared.forL1({ ...content, seals: validSnapshots }), settings.earlyRefresh)
      }
      flight.offer({
        ...content,
        seals: validSnapshots,
        belowSince: belowSince > 0 || content.version >= requiredVersion ? belowSince : now,
      })
      return null
    }
    if (this.#core.l1 && this.#local.storable(flight, content.version, validSnapshots))
      this.#local.put(flight.key, shared.forL1({ ...content, seals: validSnapshots }), settings.earlyRefresh)
    this.#core.stats.sharedHits++
    return {
      value: content.value,
      shouldRefresh: shouldRefreshEarly(content.freshUntil, content.loadMs, settings.earlyRefresh, now, this.#core.random),
    }
  }

  async #loadUnderLease(
    shared: SharedNamespace,
    flight: Flight,
    loader: Loader,
    settings: Settings,
    lease: LoadLease,
  ): Promise<FillResult> {
    const stopExtending = shared.extendWhileLoading(flight.key, lease.token)
    try {
      const snapshots = lease.read.tags.length === 0 ? noSnapshots : await shared.sealsOf(lease.read)
      this.#useIfValid(shared, flight, lease.read, snapshots, settings)
      const replaces = lease.read.content === null || snapshots === null
      let loaded = await this.#load(flight, loader, settings, lease.read.floor)
      if (this.#core.busInTouch()) {
        // The callers of this flight asked before any invalidation that the store knows and the bus has not brought.
        const fill = shared.fill(flight.key, lease, loaded, settings, replaces)
        loaded = fill.loaded
        this.#storeInL1(flight, loaded, settings)
        detach(this.#core.life.track(fill.answer))
        return { value: loaded.value, shouldRefresh: false }
      }
      for (let isLastAttempt = false; ; isLastAttempt = true) {
        const fill = shared.fill(flight.key, lease, loaded, settings, replaces)
        loaded = fill.loaded
        flight.answering = this.#missesInvalidations
        const result = await fill.answer
        if (result === 'below-floor' || result === 'superseded') {
          this.#core.stats.refusedFills++
          // Callers that come from now on start a flight of their own. For those of this flight, a load that begins now is new enough.
          if (!isLastAttempt) {
            flight.open = false
            flight.answering = false
            loaded = await this.#load(flight, loader, settings, await shared.floorOf(flight.key))
            continue
          }
        } else {
          this.#storeInL1(flight, loaded, settings)
        }
        return { value: loaded.value, shouldRefresh: false }
      }
    } catch (error) {
      detach(this.#core.life.track(shared.release(flight.key, lease.token)))
      throw error
    } finally {
      stopExtending()
    }
  }

  /** Calls the user's load until what it returns has reached the floor it was given. */
  async #load(flight: Flight, { load }: Loader, settings: Settings, floorHint: number): Promise<LoadResult> {
    const { now, stats } = this.#core
    const deadline = now() + settings.loadTimeoutMs
    let known = floorHint
    for (let attempt = 0; ; attempt++) {
      const snapshots = await this.#snapshotTags(settings.tags)
      flight.seals = snapshots
      const floor = Math.max(this.#local.floorOf(flight.key, snapshots), known)
      const needed = Math.max(floor, flight.minVersion)
      const startedAt = now()
      flight.loads++
      flight.overtaken = false
      flight.answering = false
      stats.loads++
      let result: unknown
      try {
        result = await loadWithTimeout(flight, load, needed, deadline - startedAt, settings.loadTimeoutMs)
      } catch (error) {
        stats.loadErrors++
        this.#publishLoadEvent(now() - startedAt, false)
        throw error
      }
      const loadMs = now() - startedAt
      this.#publishLoadEvent(loadMs, true)
      // Whoever comes from now on may know of a change that the marks do not tell of.
      flight.answering = this.#missesInvalidations
      if (this.#missesInvalidations) flight.overtaken = hasChangedTag(await this.#snapshotTagsSince(settings.tags, startedAt))
      if (!(result instanceof Cached)) return { value: result, version: floor, freshMs: ttlOf(result, settings), loadMs, seals: snapshots }
      const { value, about } = result as Cached<unknown>
      const declaredTags = await this.#snapshotTagsSince(about.tags ?? [], startedAt)
      // The tags that it has chosen may have a floor of their own, which it could not know.
      known = Math.max(known, highestTagFloor(declaredTags))
      flight.overtaken ||= hasChangedTag(declaredTags)
      const version = about.version ?? Math.max(floor, known)
      if (
        about.version === undefined ||
        version >= Math.max(needed, known) ||
        (version >= Math.max(floor, known) && flight.settlesFor(version))
      ) {
        flight.seals = [...snapshots, ...declaredTags]
        return { value, version, freshMs: about.ttlMs ?? ttlOf(value, settings), loadMs, seals: flight.seals }
      }
      stats.repeats++
      const pauseMs = backoffMs(attempt, repeatPauseMs, repeatPauseMsMax, this.#core.random)
      if (now() + pauseMs >= deadline) {
        throw new HeadraceError(
          'cache-below-floor',
          `The load of cache key ${JSON.stringify(flight.key)} read version ${version}, but version ${Math.max(needed, known)} is needed. Make the loader read from the primary when its replica is behind the floor that the loader receives.`,
          { details: { version, needed: Math.max(needed, known) } },
        )
      }
      await pause(pauseMs, flight.signal)
    }
  }

  #snapshotTags(tags: readonly string[]): readonly TagSnapshot[] | Promise<readonly TagSnapshot[]> {
    return this.#shared === null ? this.#local.seal(tags) : this.#shared.seals(tags)
  }

  /** The tags of a load that has ended, with a stamp that never holds for those that were changed since it began. */
  async #snapshotTagsSince(tags: readonly string[], startedAt: number): Promise<readonly TagSnapshot[]> {
    return tags.length === 0 ? noSnapshots : this.#local.tags.chosen(await this.#snapshotTags(tags), startedAt)
  }

  #publishLoadEvent(ms: number, ok: boolean): void {
    publish('headrace:cache-load', () => ({ cache: this.#core.name, ms, ok }))
  }

  /** Puts what was loaded in L1, if it is still good. */
  #storeInL1(flight: Flight, loaded: LoadResult, settings: Settings): void {
    const { key } = flight
    if (!this.#local.storable(flight, loaded.version, loaded.seals)) {
      this.#core.stats.refusedFills++
      return
    }
    if (loaded.freshMs === 0) return this.#local.forget(key)
    const content = { ...loaded, freshUntil: this.#core.now() + loaded.freshMs }
    this.#local.put(key, this.#shared === null ? content : this.#shared.forL1(content), settings.earlyRefresh)
  }
}

const hasChangedTag = (snapshots: readonly TagSnapshot[]): boolean => snapshots.some(({ stamp }) => stamp === invalidStamp)

interface FillResult {
  readonly value: unknown
  /** Load it anew in the background: it is near its end. */
  readonly shouldRefresh: boolean
}

/** Runs the user's load, for so long and no longer. */
function loadWithTimeout(flight: Flight, load: Load<unknown>, floor: number, leftMs: number, timeoutMs: number): Promise<unknown> {
  const { key, signal } = flight
  const cancelTimeout = ioTimeout(Math.max(leftMs, 0), () =>
    flight.abort(
      new HeadraceError(
        'cache-load-timeout',
        `The load of cache key ${JSON.stringify(key)} took longer than loadTimeoutMs (${timeoutMs}); its signal was aborted and its result will be dropped.`,
      ),
    ),
  )
  const loading = Promise.resolve().then(() => (signal.aborted ? undefined : load({ key, floor, signal })))
  return withAbort(loading, signal, () => signal.throwIfAborted()).finally(cancelTimeout)
}
