/**
 * A *flight* is one in-flight load of a key, together with the callers that wait for it (the single-flight pattern).
 *
 * A flight is *open* until its key is invalidated. After that, no new caller may join, because the load may have read
 * its data before the write. Callers that joined earlier still receive the result, because their reads are concurrent
 * with the write. The result is stored only if it is at or above the key's version floor when the load finishes. It is
 * never stored if the flight was *cut*, that is, invalidated without a version.
 *
 * A load may declare the tags of its value when it returns. If one of these tags changed during the load, the flight is
 * *overtaken*. Callers that joined after the load started may have arrived after that change, so they move to another
 * flight. The new flight uses the load function of one of these callers, because the first caller may close its data
 * source as soon as it has its result.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { valueForReader } from '../defensive-copies.ts'
import type { Deadlines, TimedWait } from './deadlines.ts'
import type { Settings } from '../options.ts'
import type { CacheStats } from '../stats-contract.ts'
import { type TagSnapshot, areTagsValid, areTagsUnchanged } from '../invalidation/tags.ts'

const noTags: readonly string[] = Object.freeze([])

/** A cached value that has expired or is below its version floor, but may still be served in place of a fresh value. */
export interface StaleValue {
  readonly value: unknown
  readonly version: number
  readonly freshUntil: number
  /** When the floor rose above the value's version, or 0 if the value is not below the floor. */
  readonly belowSince: number
  readonly seals: readonly TagSnapshot[] | null
  /** True if the value comes from L1, and is therefore already prepared for sharing between callers. */
  readonly isKept?: boolean
}

/**
 * An expired value is accepted for `withinMs`, which comes from `staleMs` or `staleIfErrorMs`. A value below its floor
 * is accepted for `staleAfterRaiseMs`.
 */
export function acceptsStale(stale: StaleValue, settings: Settings, withinMs: number, now: number): boolean {
  if (stale.version < settings.minVersion) return false
  // A tag may have been invalidated since the value was read. If the value was already below a floor then, ignore the
  // tags' floors.
  if (stale.seals !== null && !areTagsValid(stale.seals, stale.belowSince > 0 ? Number.MAX_SAFE_INTEGER : stale.version)) return false
  if (stale.belowSince > 0 && now - stale.belowSince >= settings.staleAfterRaiseMs) return false
  return now < stale.freshUntil || now - stale.freshUntil < withinMs
}

/** `late` is called when the caller's `hardTimeoutMs` expires. */
class Waiter implements TimedWait {
  over = false
  /** The flight's `loads` when this caller joined. */
  joinedAfter = 0
  readonly settings: Settings
  readonly resolve: (value: unknown) => void
  readonly reject: (error: unknown) => void
  readonly goOn: Rejoin
  flight: Flight
  softTimer: NodeJS.Timeout | undefined = undefined
  onAbort: (() => void) | undefined = undefined

  constructor(settings: Settings, resolve: (value: unknown) => void, reject: (error: unknown) => void, rejoin: Rejoin, flight: Flight) {
    this.settings = settings
    this.resolve = resolve
    this.reject = reject
    this.goOn = rejoin
    this.flight = flight
  }

  late(): void {
    this.flight.late(this)
  }
}

/** Returns the flight that a caller should wait for next, or an error if none can be joined or started. */
type Rejoin = () => Flight | HeadraceError

export interface FlightDependencies {
  readonly stats: CacheStats
  readonly deadlines: Deadlines
  readonly now: () => number
}

export class Flight {
  readonly key: string
  /** Callers that need a higher version move to another flight when this flight finishes. */
  minVersion: number
  open = true
  cut = false
  /** The state of the value's tags when the latest read of the value started. Null before the first read. */
  seals: readonly TagSnapshot[] | null = null
  /** The highest version to which the key's version floor was raised during this load. */
  raisedTo = 0
  stale: StaleValue | null = null
  /** The number of times that the load function has been called. */
  loads = 0
  overtaken = false
  /** The tags of the value being stored. Used only if the flight tracks a `set`, and not a load. */
  tags: readonly string[] = noTags
  /**
   * True if the flight has requested data that may become its result. A new caller then must not join, because it needs
   * newer data. Reset if the store's response turns out to be unusable. Used only when there is no bus.
   */
  answering = false
  #controller: AbortController | null = null
  readonly #waiters = new Set<Waiter>()
  readonly #core: FlightDependencies
  readonly #toShareable: (value: unknown) => unknown

  /** `toShareable` converts a loaded value into the form from which `valueForReader` derives each caller's value. */
  constructor(key: string, minVersion: number, core: FlightDependencies, toShareable = (value: unknown): unknown => value) {
    this.#toShareable = toShareable
    this.key = key
    this.minVersion = minVersion
    this.#core = core
  }

  /** Returns true if a new caller may join, because the result will be recent enough for that caller. */
  takes(minVersion: number): boolean {
    return this.open && !this.answering && this.minVersion >= minVersion && (this.seals === null || areTagsUnchanged(this.seals))
  }

  /** Aborted when the load times out or the cache is closed. Created lazily, because a hit in the store needs no signal. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController()
    return this.#controller.signal
  }

  abort(reason: unknown): void {
    this.#controller ??= new AbortController()
    this.#controller.abort(reason)
  }

  get waiters(): number {
    return this.#waiters.size
  }

  /**
   * If at least one caller accepts `version`, lowers `minVersion` to it and returns true. A caller must not fail
   * because another caller needs a higher version.
   */
  settlesFor(version: number): boolean {
    if (![...this.#waiters].some(({ settings }) => settings.minVersion <= version)) return false
    this.minVersion = Math.min(this.minVersion, version)
    return true
  }

  /** Calls `rejoin` to find another flight if the result is too old for this caller. */
  wait(settings: Settings, rejoin: Rejoin): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const { signal, hardTimeoutMs } = settings
      if (signal?.aborted === true) return reject(abortedError(this.key))
      const waiter = new Waiter(settings, resolve, reject, rejoin, this)
      this.#core.deadlines.after(hardTimeoutMs, waiter)
      if (signal !== undefined) {
        waiter.onAbort = () => {
          waiter.flight.#removeWaiter(waiter)
          reject(abortedError(this.key))
        }
        signal.addEventListener('abort', waiter.onAbort, { once: true })
      }
      this.#core.stats.waiting++
      this.#addWaiter(waiter)
    })
  }

  #addWaiter(waiter: Waiter): void {
    waiter.flight = this
    waiter.joinedAfter = this.loads
    this.#waiters.add(waiter)
    if (this.stale !== null) this.#offerStaleTo(waiter, this.stale)
  }

  /** Each waiting caller that accepts stale values receives this value, immediately or after its soft timeout. */
  offer(found: StaleValue): void {
    const stale = found.isKept === true ? found : { ...found, value: this.#toShareable(found.value) }
    this.stale = stale
    for (const waiter of [...this.#waiters]) this.#offerStaleTo(waiter, stale)
  }

  /**
   * Returns the value to every caller for which it is recent enough, and moves the other callers to another flight.
   * Call this only after the flight has been removed from `InFlightLoads`, so that no caller can join it again.
   */
  resolve(loaded: unknown): void {
    const value = this.#waiters.size > 1 ? this.#toShareable(loaded) : loaded
    for (const waiter of [...this.#waiters]) {
      const inTime = !this.overtaken || waiter.joinedAfter < this.loads
      if (inTime && waiter.settings.minVersion <= this.minVersion) this.#resolveWaiter(waiter, value)
      else this.#moveToNextFlight(waiter)
    }
  }

  #moveToNextFlight(waiter: Waiter): void {
    const next = waiter.goOn()
    if (next instanceof Flight) {
      this.#waiters.delete(waiter)
      next.#addWaiter(waiter)
    } else if (!this.#tryStaleFallback(waiter)) {
      this.#removeWaiter(waiter)
      waiter.reject(next)
    }
  }

  reject(error: unknown): void {
    for (const waiter of [...this.#waiters]) {
      if (this.#tryStaleFallback(waiter)) continue
      this.#removeWaiter(waiter)
      waiter.reject(error)
    }
  }

  #offerStaleTo(waiter: Waiter, stale: StaleValue): void {
    const { settings } = waiter
    if (waiter.softTimer !== undefined || !acceptsStale(stale, settings, settings.staleMs, this.#core.now())) return
    if (settings.softTimeoutMs === 0) return this.#resolveWithStale(waiter, stale)
    waiter.softTimer = setTimeout(() => this.#resolveWithStale(waiter, stale), settings.softTimeoutMs)
  }

  /** At a caller's hard timeout, serves a stale value if allowed, and otherwise rejects with 'cache-load-timeout'. */
  late(waiter: Waiter): void {
    if (this.#tryStaleFallback(waiter)) return
    this.#removeWaiter(waiter)
    waiter.reject(
      new HeadraceError(
        'cache-load-timeout',
        `The load of cache key ${JSON.stringify(this.key)} took longer than hardTimeoutMs (${waiter.settings.hardTimeoutMs}). The load continues. Retry the get, make the load cheaper, or raise hardTimeoutMs.`,
      ),
    )
  }

  #tryStaleFallback(waiter: Waiter): boolean {
    const { settings } = waiter
    if (this.stale === null || !acceptsStale(this.stale, settings, Math.max(settings.staleMs, settings.staleIfErrorMs), this.#core.now()))
      return false
    this.#resolveWithStale(waiter, this.stale)
    return true
  }

  #resolveWithStale(waiter: Waiter, stale: StaleValue): void {
    this.#core.stats.stale++
    this.#resolveWaiter(waiter, stale.value)
  }

  #resolveWaiter(waiter: Waiter, value: unknown): void {
    this.#removeWaiter(waiter)
    waiter.resolve(valueForReader(value))
  }

  #removeWaiter(waiter: Waiter): void {
    if (!this.#waiters.delete(waiter)) return
    this.#core.stats.waiting--
    waiter.over = true
    if (waiter.softTimer !== undefined) clearTimeout(waiter.softTimer)
    if (waiter.onAbort !== undefined) waiter.settings.signal?.removeEventListener('abort', waiter.onAbort)
  }
}

function abortedError(key: string): HeadraceError {
  return new HeadraceError('wait-aborted', `The caller stopped waiting for cache key ${JSON.stringify(key)}.`)
}
