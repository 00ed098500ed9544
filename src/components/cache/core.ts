/** The state that all namespaces of one cache share: the capacity of the in-process tier (L1), the limits, the clock and the statistics. */
import type { CacheBus } from './contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Deadlines } from './loading/deadlines.ts'
import { type Entry, toIntegerMs } from './l1/entry.ts'
import { HotKeys } from './hot-keys.ts'
import { type CacheOptions, type Limits, resolveLimits } from './options.ts'
import { S3Fifo } from './l1/s3-fifo.ts'
import { newStats } from './stats-contract.ts'

export class CacheCore {
  readonly name: string
  readonly limits: Limits
  readonly stats = newStats()
  readonly now: () => number
  /** The clock for cache hits. It is cheaper than `now`, but accurate only to one turn of the event loop. */
  readonly coarseNow: () => number
  readonly random: () => number
  readonly l1: boolean
  readonly bus: CacheBus | null
  /** True if L1 may be used only while the bus is connected. */
  readonly bypass: boolean
  readonly pool: S3Fifo<Entry>
  readonly hotKeys: HotKeys | null
  readonly deadlines = new Deadlines()
  readonly lifetime = new Lifetime(() => this.closedError())

  constructor(options: CacheOptions) {
    this.limits = resolveLimits(options)
    this.name = options.name ?? 'cache'
    this.l1 = options.l1 ?? true
    this.bus = options.bus ?? null
    this.bypass = this.bus !== null && options.whenBusLost === 'bypass'
    this.now = options.now ?? (() => performance.now())
    const coarseClock = new CoarseClock(this.now)
    this.coarseNow = options.now !== undefined ? this.now : () => coarseClock.now()
    this.random = options.random ?? Math.random
    this.hotKeys = this.limits.hotKeysMax === 0 ? null : new HotKeys(this.limits.hotKeysMax)
    this.pool = new S3Fifo({ bytesMax: this.limits.bytesMax, entriesMax: this.limits.entriesMax }, (entry) => {
      this.stats.evictions++
      entry.index.delete(entry.key)
    })
  }

  closedError(): HeadraceError {
    return new HeadraceError('cache-closed', `The cache '${this.name}' is closed.`)
  }

  /** Returns true if the bus currently guarantees that this process has missed no message. */
  isBusConnected(): boolean {
    return this.bus !== null && performance.now() < this.bus.trustedUntil()
  }

  /** Returns true if this process may currently rely on its L1 entries, its in-flight loads and each namespace's era. */
  isTrusted(): boolean {
    return !this.bypass || this.isBusConnected()
  }

  /** Returns the error that refuses a waiting get, or null if the get is admitted. */
  admit(startsLoad: boolean): HeadraceError | null {
    if (this.lifetime.isClosed) return this.closedError()
    const { waitersMax } = this.limits
    const refusal = startsLoad ? this.admitLoad() : null
    if (refusal !== null) return refusal
    if (this.stats.waiting >= waitersMax)
      return new HeadraceError('cache-busy', `The cache '${this.name}' already has ${waitersMax} gets waiting for loads (waitersMax).`, {
        retryAfterMs: 1_000,
      })
    return null
  }

  admitLoad(): HeadraceError | null {
    const { loadsMax } = this.limits
    if (this.stats.loading < loadsMax) return null
    return new HeadraceError('cache-busy', `The cache '${this.name}' already has ${loadsMax} loads in progress (loadsMax).`, {
      retryAfterMs: 1_000,
    })
  }
}

const readsMax = 32

/**
 * A cheap clock in whole milliseconds, for cache hits. Reading the real clock costs more than all the rest of a hit.
 * This clock caches the time for one turn of the event loop, but for at most `readsMax` reads, so that time also
 * advances during a long synchronous loop.
 *
 * As a result, a value may be served until the end of the turn in which it expires. Checks that must be exact, such as
 * whether L1 can still be trusted, do not use this clock.
 */
class CoarseClock {
  readonly #now: () => number
  #cachedMs = 0
  #readsLeft = 0
  #resetImmediate: NodeJS.Immediate | null = null

  constructor(now: () => number) {
    this.#now = now
  }

  now(): number {
    if (this.#readsLeft > 0) {
      this.#readsLeft--
      return this.#cachedMs
    }
    this.#cachedMs = toIntegerMs(this.#now())
    this.#readsLeft = readsMax - 1
    this.#resetImmediate ??= setImmediate(this.#reset)
    return this.#cachedMs
  }

  readonly #reset = (): void => {
    this.#resetImmediate = null
    this.#readsLeft = 0
  }
}
