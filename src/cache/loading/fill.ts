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
import { answerLimit } from '../../std/async/io-timeout.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { unless } from '../../std/async/timeout.ts'
import type { Core } from '../shared-state.ts'
import { type Entry, isDueEarly } from '../l1/entry.ts'
import { Flight, type Stale } from './single-flight.ts'
import { type Settings, ttlOf } from '../options.ts'
import { Cached, type Load, type Loaded, type Loader } from './load-context.ts'
import type { Local } from '../local-state.ts'
import type { LoadLease, Shared, SharedValue } from '../l2/shared-namespace.ts'
import { changedStamp, type Seal, sealsFloor, sealsHold } from '../invalidation/tags.ts'

/** A load below its floor is repeated after this pause, doubling up to the second. */
const repeatPauseMs = 2
const repeatPauseMsMax = 200

const noSeals: readonly Seal[] = Object.freeze([])

/** What a flight is for: a caller who has nothing, or a value that is to be replaced before its end. */
export type Purpose = 'miss' | 'refresh'

export class Filler {
  readonly #core: Core
  readonly #local: Local
  readonly #shared: Shared | null
  /** Whether other processes invalidate without a word to this one, and a get is to see it all the same. */
  readonly #untold: boolean
  /** Whether only the store knows what has become of a value in L1. */
  readonly #storeDecides: boolean

  constructor(core: Core, local: Local, shared: Shared | null) {
    this.#core = core
    this.#local = local
    this.#shared = shared
    this.#untold = core.bus === null && !core.l1
    this.#storeDecides = core.bus === null && core.l1 && shared !== null
  }

  /** The entry as a stale value, if it may be served without a question to the store. */
  staleAtOnce(entry: Entry, now: number): Stale | null {
    // In the pause after a failed load the store has just been asked.
    const known = this.#storeDecides ? now < entry.retryAt : this.#core.trusted()
    return known ? this.#local.staleOf(entry, now) : null
  }

  /** The stale value of a key whose store cannot be asked, being out or behind a bound: what L1 has is the best that is known. */
  staleUnasked(key: string): Stale | null {
    const entry = this.#storeDecides ? this.#local.index.get(key) : undefined
    return entry === undefined ? null : this.#local.staleOf(entry, this.#core.now())
  }

  /** Starts a flight, unless the loads are at their bound. */
  start(key: string, loader: Loader, settings: Settings, purpose: Purpose): Flight | HeadraceError {
    const refused = this.#core.admit(loader.batched !== true)
    if (refused !== null) return refused
    const flight = new Flight(key, settings.minVersion, this.#core, this.#local.forMany)
    if (loader.batched !== true) this.#core.stats.loading++
    const begun = this.#local.flights.start(flight, () => detach(this.#run(flight, loader, settings, purpose)))
    // The other keys of its batch do not wait for the loads that are in its way.
    if (!begun) loader.passes?.()
    return flight
  }

  async #run(flight: Flight, loader: Loader, settings: Settings, purpose: Purpose): Promise<void> {
    const { stats } = this.#core
    const end = (): void => {
      if (loader.batched !== true) stats.loading--
      this.#local.flights.ended(flight)
    }
    let again = false
    try {
      const shared = this.#shared
      if (shared === null) flight.seals = this.#local.seal(settings.tags)
      const found =
        shared === null ? await this.#alone(flight, loader, settings) : await this.#throughShared(shared, flight, loader, settings, purpose)
      again = found.again
      end()
      flight.resolve(found.value)
    } catch (error) {
      const entry = this.#local.index.get(flight.key)
      const pauseMs = this.#storeDecides ? Math.min(settings.errorPauseMs, this.#core.limits.l1TtlMsWithoutBus) : settings.errorPauseMs
      if (entry !== undefined) entry.retryAt = this.#core.now() + pauseMs
      end()
      flight.reject(error)
    } finally {
      loader.passes?.()
    }
    if (again && !this.#local.flights.underWay(flight.key)) this.start(flight.key, loader, settings, 'refresh')
  }

  async #alone(flight: Flight, loader: Loader, settings: Settings): Promise<Found> {
    const stale = flight.stale === null ? this.staleUnasked(flight.key) : null
    if (stale !== null) flight.offer(stale)
    const loaded = await this.#load(flight, loader, settings, 0)
    this.#keep(flight, loaded, settings)
    return { value: loaded.value, again: false }
  }

  async #throughShared(shared: Shared, flight: Flight, loader: Loader, settings: Settings, purpose: Purpose): Promise<Found> {
    const { key } = flight
    if (purpose === 'miss') {
      flight.answering = this.#untold
      const read = await shared.read(key)
      if (read !== null) {
        const value = shared.decode(key, read)
        // Awaited only where there are tags: a hit in the store should cost little more than the trip.
        const found =
          value.tags.length === 0
            ? this.#take(shared, flight, value, noSeals, settings)
            : await this.#adopt(shared, flight, value, settings)
        if (found !== null) return found
      }
      flight.answering = false
      // A store that did not answer is not asked for a lease as well: one timeout is enough.
      if (read === null) return this.#alone(flight, loader, settings)
    }
    return this.#core.life.keep(this.#throughLease(shared, flight, loader, settings, purpose))
  }

  async #throughLease(shared: Shared, flight: Flight, loader: Loader, settings: Settings, purpose: Purpose): Promise<Found> {
    const { key } = flight
    let refresh = purpose === 'refresh'
    const deadline = this.#core.now() + settings.loadTimeoutMs
    for (;;) {
      this.#core.life.check()
      flight.answering = this.#untold
      const lease = await shared.lease(key, this.#local.floors.get(key), flight.minVersion, refresh, settings)
      if (lease === null || lease.state === 'leased') {
        flight.answering = false
        return lease === null ? this.#alone(flight, loader, settings) : this.#leased(shared, flight, loader, settings, lease)
      }
      const found = await this.#adopt(shared, flight, lease.read, settings)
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
        return { value: undefined, again: false }
      }
      const leftMs = Math.max(deadline - this.#core.now(), 0)
      if (lease.state === 'wait') {
        loader.passes?.()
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
  async #adopt(shared: Shared, flight: Flight, read: SharedValue, settings: Settings): Promise<Found | null> {
    return this.#take(shared, flight, read, read.tags.length === 0 ? noSeals : await shared.sealsOf(read), settings)
  }

  #take(
    shared: Shared,
    flight: Flight,
    { content, belowSince, floor }: SharedValue,
    seals: readonly Seal[] | null,
    settings: Settings,
  ): Found | null {
    // A tag may have fallen since the seals were looked at.
    const good = seals !== null && sealsHold(seals, Number.MAX_SAFE_INTEGER) ? seals : null
    flight.seals = good ?? noSeals
    if (content === null || good === null) {
      if (this.#storeDecides) this.#local.forget(flight.key)
      return null
    }
    const now = this.#core.now()
    const reached = Math.max(this.#local.floorOf(flight.key, good), flight.minVersion, floor)
    if (!sealsHold(good, content.version) || content.version < reached || content.freshUntil <= now) {
      if (this.#storeDecides) {
        // Should the load fail, what is in L1 stands in for a while: that must be what the store has.
        this.#local.forget(flight.key)
        if (content.version >= floor && this.#local.storable(flight, content.version, good))
          this.#local.put(flight.key, shared.forL1({ ...content, seals: good }), settings.earlyRefresh)
      }
      flight.offer({ ...content, seals: good, belowSince: belowSince > 0 || content.version >= reached ? belowSince : now })
      return null
    }
    if (this.#core.l1 && this.#local.storable(flight, content.version, good))
      this.#local.put(flight.key, shared.forL1({ ...content, seals: good }), settings.earlyRefresh)
    this.#core.stats.sharedHits++
    return { value: content.value, again: isDueEarly(content.freshUntil, content.loadMs, settings.earlyRefresh, now, this.#core.random) }
  }

  async #leased(shared: Shared, flight: Flight, loader: Loader, settings: Settings, lease: LoadLease): Promise<Found> {
    const stopExtending = shared.extendWhileLoading(flight.key, lease.token)
    try {
      const seals = lease.read.tags.length === 0 ? noSeals : await shared.sealsOf(lease.read)
      this.#take(shared, flight, lease.read, seals, settings)
      const replaces = lease.read.content === null || seals === null
      let loaded = await this.#load(flight, loader, settings, lease.read.floor)
      if (this.#core.busInTouch()) {
        // The callers of this flight asked before any invalidation that the store knows and the bus has not brought.
        const fill = shared.fill(flight.key, lease, loaded, settings, replaces)
        loaded = fill.loaded
        this.#keep(flight, loaded, settings)
        detach(this.#core.life.keep(fill.answer))
        return { value: loaded.value, again: false }
      }
      for (let last = false; ; last = true) {
        const fill = shared.fill(flight.key, lease, loaded, settings, replaces)
        loaded = fill.loaded
        flight.answering = this.#untold
        const answer = await fill.answer
        if (answer === 'below-floor' || answer === 'superseded') {
          this.#core.stats.refusedFills++
          // Callers that come from now on start a flight of their own. For those of this flight, a load that begins now is new enough.
          if (!last) {
            flight.open = false
            flight.answering = false
            loaded = await this.#load(flight, loader, settings, await shared.floorOf(flight.key))
            continue
          }
        } else {
          this.#keep(flight, loaded, settings)
        }
        return { value: loaded.value, again: false }
      }
    } catch (error) {
      detach(this.#core.life.keep(shared.release(flight.key, lease.token)))
      throw error
    } finally {
      stopExtending()
    }
  }

  /** Calls the user's load until what it returns has reached the floor it was given. */
  async #load(flight: Flight, { load }: Loader, settings: Settings, floorHint: number): Promise<Loaded> {
    const { now, stats } = this.#core
    const deadline = now() + settings.loadTimeoutMs
    let known = floorHint
    for (let attempt = 0; ; attempt++) {
      const seals = await this.#seal(settings.tags)
      flight.seals = seals
      const floor = Math.max(this.#local.floorOf(flight.key, seals), known)
      const needed = Math.max(floor, flight.minVersion)
      const began = now()
      flight.loads++
      flight.overtaken = false
      flight.answering = false
      stats.loads++
      let answer: unknown
      try {
        answer = await bounded(flight, load, needed, deadline - began, settings.loadTimeoutMs)
      } catch (error) {
        stats.loadErrors++
        this.#tellLoad(now() - began, false)
        throw error
      }
      const loadMs = now() - began
      this.#tellLoad(loadMs, true)
      // Whoever comes from now on may know of a change that the marks do not tell of.
      flight.answering = this.#untold
      if (this.#untold) flight.overtaken = changed(await this.#sealSince(settings.tags, began))
      if (!(answer instanceof Cached)) return { value: answer, version: floor, freshMs: ttlOf(answer, settings), loadMs, seals }
      const { value, about } = answer as Cached<unknown>
      const chosen = await this.#sealSince(about.tags ?? [], began)
      // The tags that it has chosen may have a floor of their own, which it could not know.
      known = Math.max(known, sealsFloor(chosen))
      flight.overtaken ||= changed(chosen)
      const version = about.version ?? Math.max(floor, known)
      if (
        about.version === undefined ||
        version >= Math.max(needed, known) ||
        (version >= Math.max(floor, known) && flight.settlesFor(version))
      ) {
        flight.seals = [...seals, ...chosen]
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

  #seal(tags: readonly string[]): readonly Seal[] | Promise<readonly Seal[]> {
    return this.#shared === null ? this.#local.seal(tags) : this.#shared.seals(tags)
  }

  /** The tags of a load that has ended, with a stamp that never holds for those that were changed since it began. */
  async #sealSince(tags: readonly string[], began: number): Promise<readonly Seal[]> {
    return tags.length === 0 ? noSeals : this.#local.tags.chosen(await this.#seal(tags), began)
  }

  #tellLoad(ms: number, ok: boolean): void {
    tell('headrace:cache-load', () => ({ cache: this.#core.name, ms, ok }))
  }

  /** Puts what was loaded in L1, if it is still good. */
  #keep(flight: Flight, loaded: Loaded, settings: Settings): void {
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

const changed = (seals: readonly Seal[]): boolean => seals.some(({ stamp }) => stamp === changedStamp)

interface Found {
  readonly value: unknown
  /** Load it anew in the background: it is near its end. */
  readonly again: boolean
}

/** Runs the user's load, for so long and no longer. */
function bounded(flight: Flight, load: Load<unknown>, floor: number, leftMs: number, timeoutMs: number): Promise<unknown> {
  const { key, signal } = flight
  const endLimit = answerLimit(Math.max(leftMs, 0), () =>
    flight.abort(
      new HeadraceError(
        'cache-load-timeout',
        `The load of cache key ${JSON.stringify(key)} took longer than loadTimeoutMs (${timeoutMs}); its signal was aborted and its result will be dropped.`,
      ),
    ),
  )
  const loading = Promise.resolve().then(() => (signal.aborted ? undefined : load({ key, floor, signal })))
  return unless(loading, signal, () => signal.throwIfAborted()).finally(endLimit)
}
