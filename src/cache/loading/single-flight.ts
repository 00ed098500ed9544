/**
 * A load under way, and those who wait for it (single-flight).
 *
 * A flight is one load. It is *open* until an invalidation of its key comes: what
 * it has read may be older than what the invalidation tells of. From then on no
 * new caller joins it. Those who joined before get its result, since their reads
 * overlap the write. The result is stored only when it reached the floor as it
 * stands at the end, and never when an invalidation without a version *cut* it.
 *
 * Which tags its value carries, a load may say at its end. When one of them was
 * changed meanwhile, the flight is *overtaken*: those who joined after the load began
 * may have come after that change. They go on to another flight, and that calls a load
 * of theirs: what the first caller's load reads from may be closed once he has his answer.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { valueForReader } from '../defensive-copies.ts'
import type { Deadlines, TimedWait } from './deadlines.ts'
import type { Settings } from '../options.ts'
import type { CacheStats } from '../stats.ts'
import { type TagSnapshot, areTagsValid, areTagsUnchanged } from '../invalidation/tags.ts'

const noTags: readonly string[] = Object.freeze([])

/** A value that is over its time or below its floor, and may be better than none. */
export interface StaleValue {
  readonly value: unknown
  readonly version: number
  readonly freshUntil: number
  /** When the floor went above it; 0 while it is not. */
  readonly belowSince: number
  readonly seals: readonly TagSnapshot[] | null
  /** Whether it comes from L1, and so is ready for many readers. */
  readonly isKept?: boolean
}

/** Whether a waiter takes a stale value now, by staleMs or staleIfErrorMs, or by staleAfterRaiseMs when it is below its floor. */
export function acceptsStale(stale: StaleValue, settings: Settings, withinMs: number, now: number): boolean {
  if (stale.version < settings.minVersion) return false
  // One of its tags may have fallen since it was found. Being below the floor of a tag is in `belowSince`, if it was so then.
  if (stale.seals !== null && !areTagsValid(stale.seals, stale.belowSince > 0 ? Number.MAX_SAFE_INTEGER : stale.version)) return false
  if (stale.belowSince > 0 && now - stale.belowSince >= settings.staleAfterRaiseMs) return false
  return now < stale.freshUntil || now - stale.freshUntil < withinMs
}

/** A caller that waits for a flight. `late` is its hard timeout. */
class Waiter implements TimedWait {
  over = false
  /** How many loads of the flight had begun when it joined. */
  joinedAfter = 0
  readonly settings: Settings
  readonly resolve: (value: unknown) => void
  readonly reject: (error: unknown) => void
  /** Finds another flight for it. */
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

/** The flight that a caller joins next, or why there is none. */
type Rejoin = () => Flight | HeadraceError

/** What a flight needs of its cache. */
export interface FlightDependencies {
  readonly stats: CacheStats
  readonly deadlines: Deadlines
  readonly now: () => number
}

export class Flight {
  readonly key: string
  /** The version that it aims at; waiters who need a higher one go on when it ends. */
  minVersion: number
  open = true
  cut = false
  /** The tags as they stood when it last began to read; null before. */
  seals: readonly TagSnapshot[] | null = null
  /** The highest floor that was raised while it loads. */
  raisedTo = 0
  stale: StaleValue | null = null
  /** How many loads it has begun. */
  loads = 0
  overtaken = false
  /** Of a `set`: which tags its value carries. */
  tags: readonly string[] = noTags
  /** From when the shared store is asked until its answer turns out to be no good: nobody tells what falls meanwhile, so who asks now needs a newer one. */
  answering = false
  #controller: AbortController | null = null
  readonly #waiters = new Set<Waiter>()
  readonly #core: FlightDependencies
  readonly #toShareable: (value: unknown) => unknown

  /** `toShareable` makes of a value what `valueForReader` takes. */
  constructor(key: string, minVersion: number, core: FlightDependencies, toShareable = (value: unknown): unknown => value) {
    this.#toShareable = toShareable
    this.key = key
    this.minVersion = minVersion
    this.#core = core
  }

  /** Whether its result is good enough for one who asks now. */
  takes(minVersion: number): boolean {
    return this.open && !this.answering && this.minVersion >= minVersion && (this.seals === null || areTagsUnchanged(this.seals))
  }

  /** Aborts when the load has run out of time or the cache is closed. Made only when somebody asks: a hit in the shared store needs none. */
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

  /** Aims no higher than this version if that is enough for a waiter, who is not to fail by what another one needs. */
  settlesFor(version: number): boolean {
    if (![...this.#waiters].some(({ settings }) => settings.minVersion <= version)) return false
    this.minVersion = Math.min(this.minVersion, version)
    return true
  }

  /** Waits for the result as these settings say. `goOn` is asked when the result is too old for this caller. */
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

  /** A stale value was found on the way: waiters who take one get it, at once or after their soft timeout. */
  offer(found: StaleValue): void {
    const stale = found.isKept === true ? found : { ...found, value: this.#toShareable(found.value) }
    this.stale = stale
    for (const waiter of [...this.#waiters]) this.#offerStaleTo(waiter, stale)
  }

  /** Answers all for whom the value is new enough; the others go on. Only when it has ended, so that nobody can join it again. */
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

  /** The hard timeout of an waiter. */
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
