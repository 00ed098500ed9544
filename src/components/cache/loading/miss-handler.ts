/**
 * Handles a cache miss: reads the shared store, acquires a lease, loads the value and fills the cache.
 *
 *     read the shared store ── hit ──> return the value
 *        │ missing, expired, or below the version floor
 *        ▼
 *     request the lease ── filled in the meantime ──> return the value
 *        │        └─ another process is loading ──> wait for its notification, request again
 *        ▼ lease granted
 *     load ── result is below the version floor that the load received ──> load again
 *        ▼
 *     write the value to the store and to L1, and return it
 *
 * A *flight* is an in-flight load with its waiting callers (`flight.ts`). If the store does not respond, it is
 * bypassed, and the load runs without a lease. The result of a load is stored only if it is at or above the key's
 * version floor at that time (`cache/invalidation/version-floors.ts`). This prevents a fill from restoring an
 * invalidated value.
 */
import { ioTimeout } from '../../../std/async/io-timeout.ts'
import { detach } from '../../../std/async/detach.ts'
import { publish } from '../../../std/diagnostics.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { backoffMs, pause } from '../../../std/async/backoff.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import type { CacheCore } from '../core.ts'
import { type Entry, shouldRefreshEarly } from '../l1/entry.ts'
import { Flight, type StaleValue } from './flight.ts'
import { type Settings, ttlOf } from '../options.ts'
import { Cached, type Load, type LoadResult, type Loader } from './load-context.ts'
import type { LocalState } from '../local-state.ts'
import type { LoadLease, SharedNamespace, SharedValue } from '../l2/shared-namespace.ts'
import { invalidStamp, type TagSnapshot, highestTagFloor, areTagsValid } from '../invalidation/tags.ts'

/** The delay before repeating a load whose result was below the floor. It doubles each time. */
const repeatPauseMs = 2
const repeatPauseMsMax = 200

const noSnapshots: readonly TagSnapshot[] = Object.freeze([])

/** 'refresh' reloads a value before it expires. */
export type LoadPurpose = 'miss' | 'refresh'

export class MissHandler {
  readonly #core: CacheCore
  readonly #local: LocalState
  readonly #shared: SharedNamespace | null
  /**
   * True if the cache has neither a bus nor L1. This process is then not notified of other processes' invalidations,
   * but every get must still reflect them.
   */
  readonly #missesInvalidations: boolean
  /** True if the cache has L1 and a shared store, but no bus. Only the store then knows whether a value in L1 has been invalidated. */
  readonly #mustRevalidate: boolean

  constructor(core: CacheCore, local: LocalState, shared: SharedNamespace | null) {
    this.#core = core
    this.#local = local
    this.#shared = shared
    this.#missesInvalidations = core.bus === null && !core.l1
    this.#mustRevalidate = core.bus === null && core.l1 && shared !== null
  }

  /** Returns the entry as a stale value, or null if it may not be served without checking the store. */
  staleIfTrusted(entry: Entry, now: number): StaleValue | null {
    // During the pause before a failed load is retried, the entry can be trusted, because the store has just been checked.
    const known = this.#mustRevalidate ? now < entry.retryAt : this.#core.isTrusted()
    return known ? this.#local.staleOf(entry, now) : null
  }

  /** If the store is unavailable or a limit of the cache has been reached, the L1 entry is the best information available. */
  staleWithoutStore(key: string): StaleValue | null {
    const entry = this.#mustRevalidate ? this.#local.index.get(key) : undefined
    return entry === undefined ? null : this.#local.staleOf(entry, this.#core.now())
  }

  /** Returns an error if the cache is closed, or has reached its limit of loads or waiting gets. */
  start(key: string, loader: Loader, settings: Settings, purpose: LoadPurpose): Flight | HeadraceError {
    const refusal = this.#core.admit(loader.batched !== true)
    if (refusal !== null) return refusal
    const flight = new Flight(key, settings.minVersion, this.#core, this.#local.forMany)
    if (loader.batched !== true) this.#core.stats.loading++
    const hasStarted = this.#local.flights.start(flight, () => detach(this.#run(flight, loader, settings, purpose)))
    // This load is queued behind earlier loads of the same key. The other keys of its `getMany` batch should not wait for it.
    if (!hasStarted) loader.onSkip?.()
    return flight
  }

  async #run(flight: Flight, loader: Loader, settings: Settings, purpose: LoadPurpose): Promise<void> {
    const { stats } = this.#core
    const end = (): void => {
      if (loader.batched !== true) stats.loading--
      this.#local.flights.ended(flight)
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
    if (shouldRefresh && !this.#local.flights.underWay(flight.key)) this.start(flight.key, loader, settings, 'refresh')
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
        // Await only if the value has tags, so that a hit in the shared store costs little more than the round trip.
        const found =
          value.tags.length === 0
            ? this.#useIfValid(shared, flight, value, noSnapshots, settings)
            : await this.#useStoredValue(shared, flight, value, settings)
        if (found !== null) return found
      }
      flight.answering = false
      // The store did not respond to the read, so a request for the lease could time out too.
      if (read === null) return this.#loadWithoutStore(flight, loader, settings)
    }
    return this.#core.lifetime.track(this.#fillWithLease(shared, flight, loader, settings, purpose))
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
      this.#core.lifetime.throwIfClosed()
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
      // Another load already holds the lease, so an early refresh is unnecessary.
      if (purpose === 'refresh' && lease.state === 'wait' && flight.waiters === 0) {
        detach(lease.filled(0))
        flight.open = false
        // Postpone further early refreshes. Otherwise every hit would query the store again, until that load finishes.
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
      // The store reported a hit, but one of the value's tags has been invalidated. So request the lease despite the hit.
      refresh = lease.state === 'hit'
    }
  }

  /** Returns null if the stored value is not valid, and then offers it to the callers as a stale value where possible. */
  async #useStoredValue(shared: SharedNamespace, flight: Flight, read: SharedValue, settings: Settings): Promise<FillResult | null> {
    return this.#useIfValid(shared, flight, read, read.tags.length === 0 ? noSnapshots : await shared.validSnapshotsOf(read), settings)
  }

  #useIfValid(
    shared: SharedNamespace,
    flight: Flight,
    { content, belowSince, floor }: SharedValue,
    snapshots: readonly TagSnapshot[] | null,
    settings: Settings,
  ): FillResult | null {
    // A tag may have been invalidated since the last check.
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
        // If the load fails, the L1 entry is served as a stale value for a while. So the entry must match the stored value.
        this.#local.forget(flight.key)
        if (content.version >= floor && this.#local.storable(flight, content.version, validSnapshots))
          this.#local.put(flight.key, shared.limitL1Ttl({ ...content, seals: validSnapshots }), settings.earlyRefresh)
      }
      flight.offer({
        ...content,
        seals: validSnapshots,
        belowSince: belowSince > 0 || content.version >= requiredVersion ? belowSince : now,
      })
      return null
    }
    if (this.#core.l1 && this.#local.storable(flight, content.version, validSnapshots))
      this.#local.put(flight.key, shared.limitL1Ttl({ ...content, seals: validSnapshots }), settings.earlyRefresh)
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
      const snapshots = lease.read.tags.length === 0 ? noSnapshots : await shared.validSnapshotsOf(lease.read)
      this.#useIfValid(shared, flight, lease.read, snapshots, settings)
      const replaces = lease.read.content === null || snapshots === null
      let loaded = await this.#load(flight, loader, settings, lease.read.floor)
      if (this.#core.isBusConnected()) {
        // Do not wait for the store to confirm the fill. The store might refuse the value because of an invalidation
        // that has not reached this process yet. The waiting callers may still use the value, because they all began
        // before that invalidation completed.
        const fill = shared.fill(flight.key, lease, loaded, settings, replaces)
        loaded = fill.loaded
        this.#storeInL1(flight, loaded, settings)
        detach(this.#core.lifetime.track(fill.result))
        return { value: loaded.value, shouldRefresh: false }
      }
      for (let isLastAttempt = false; ; isLastAttempt = true) {
        const fill = shared.fill(flight.key, lease, loaded, settings, replaces)
        loaded = fill.loaded
        flight.answering = this.#missesInvalidations
        const result = await fill.result
        if (result === 'below-floor' || result === 'superseded') {
          this.#core.stats.refusedFills++
          // The store refused the value as outdated, so load once more. New callers must start a separate load. For the
          // callers that are already waiting, a load that starts now is recent enough.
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
      detach(this.#core.lifetime.track(shared.release(flight.key, lease.token)))
      throw error
    } finally {
      stopExtending()
    }
  }

  /** Repeats the user's load function until its result has reached the floor that it was given. */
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
      // Without a bus and L1, no more callers may join. A later caller may already know that one of the value's tags
      // was invalidated after this load read their state.
      flight.answering = this.#missesInvalidations
      if (this.#missesInvalidations) flight.overtaken = hasChangedTag(await this.#snapshotTagsSince(settings.tags, startedAt))
      if (!(result instanceof Cached)) return { value: result, version: floor, freshMs: ttlOf(result, settings), loadMs, seals: snapshots }
      const { value, about } = result as Cached<unknown>
      const declaredTags = await this.#snapshotTagsSince(about.tags ?? [], startedAt)
      // The tags that the load function returned may have floors that were not known before the load.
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
    return this.#shared === null ? this.#local.seal(tags) : this.#shared.snapshotTags(tags)
  }

  /** Takes snapshots after a load. A tag that changed after the load started gets `invalidStamp`. */
  async #snapshotTagsSince(tags: readonly string[], startedAt: number): Promise<readonly TagSnapshot[]> {
    return tags.length === 0 ? noSnapshots : this.#local.tags.chosen(await this.#snapshotTags(tags), startedAt)
  }

  #publishLoadEvent(ms: number, ok: boolean): void {
    publish('headrace:cache-load', () => ({ cache: this.#core.name, ms, ok }))
  }

  #storeInL1(flight: Flight, loaded: LoadResult, settings: Settings): void {
    const { key } = flight
    if (!this.#local.storable(flight, loaded.version, loaded.seals)) {
      this.#core.stats.refusedFills++
      return
    }
    if (loaded.freshMs === 0) return this.#local.forget(key)
    const content = { ...loaded, freshUntil: this.#core.now() + loaded.freshMs }
    this.#local.put(key, this.#shared === null ? content : this.#shared.limitL1Ttl(content), settings.earlyRefresh)
  }
}

const hasChangedTag = (snapshots: readonly TagSnapshot[]): boolean => snapshots.some(({ stamp }) => stamp === invalidStamp)

interface FillResult {
  readonly value: unknown
  /** True if the value is close to expiry and should be reloaded in the background. */
  readonly shouldRefresh: boolean
}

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
