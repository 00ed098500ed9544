/**
 * The lock API, which runs on top of a lock engine.
 *
 * A lock alone is never safe: a holder that is paused beyond its lease continues to write when it resumes. Pass `lease`
 * to the fence of each database that you write to.
 */
import { InFlightMap } from '../../std/collections/in-flight-map.ts'
import { NamedSums } from '../../std/collections/named-sums.ts'
import { detach } from '../../std/async/detach.ts'
import { publish } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { type LockEngine, type LockRequest, semaphoreLimitMax, readWriteLimit } from './contract.ts'
import { type LockClock, monotonicClock } from './clock.ts'
import { ReleaseRetrier } from './release-retrier.ts'
import { type Grant, HeldLock, type HeldLockOwner } from './held-lock.ts'
import { breakLock, listLocks, type ListLocksOptions, type LockListing } from './inspect.ts'
import { MultiKeyLease, type Lease, NestedLease } from './lease.ts'
import { type AcquireSettings, type AcquireOptions, checkAcquire, checkKeys, checkLocks, type LocksOptions } from './options.ts'
import { findHeldInScope, runHolding } from './reentrancy.ts'
import { Waiters } from './waiters.ts'

export interface SemaphoreOptions extends Omit<AcquireOptions, 'mode'> {
  /** The number of permits to acquire together. Default: 1. */
  readonly permits?: number | undefined
}

/** A lock on a key of which at most `limit` permits can be held at the same time. */
export interface Semaphore {
  acquire(options?: SemaphoreOptions): Promise<Lease>
  tryAcquire(options?: Omit<SemaphoreOptions, 'waitMs'>): Promise<Lease | null>
  using<T>(run: (lease: Lease) => Promise<T> | T, options?: SemaphoreOptions): Promise<T>
}

export interface Locks {
  /**
   * Acquires one key, or several keys in sorted order.
   *
   * ```ts
   * // `await using` releases the lease at the end of the block.
   * await using lease = await locks.acquire(['sku:tea', 'sku:cup'], { waitMs: 1_000 })
   * await sendReport({ signal: lease.signal })
   * ```
   *
   * Either all keys are acquired or none. Waits up to `waitMs`. Rejects with 'lock-timeout', or with the reason of the
   * aborted signal.
   */
  acquire(key: string | readonly string[], options?: AcquireOptions): Promise<Lease>
  /**
   * Acquires the lock without waiting.
   *
   * ```ts
   * await using lease = await locks.tryAcquire('report')
   * if (lease === null) return // another process sends the report
   * await sendReport({ signal: lease.signal })
   * ```
   *
   * Resolves to null if the lock is not free.
   */
  tryAcquire(key: string | readonly string[], options?: Omit<AcquireOptions, 'waitMs'>): Promise<Lease | null>
  /**
   * Acquires the lock, calls `run`, and releases the lock.
   *
   * ```ts
   * await locks.using('report', async (lease) => {
   *   await sendReport({ signal: lease.signal }) // the signal aborts if the lease is lost
   * })
   * ```
   *
   * Rejects with 'lease-lost' if the lease ended before `run` finished.
   */
  using<T>(key: string | readonly string[], run: (lease: Lease) => Promise<T> | T, options?: AcquireOptions): Promise<T>
  /**
   * Returns a semaphore that allows at most `limit` permits of the key to be held at the same time.
   *
   * ```ts
   * // At most three reports at the same time, across all processes.
   * const reports = locks.semaphore('reports', 3)
   * await reports.using(() => sendReport())
   * ```
   *
   * `limit` is 1 to 1000000, and all users of the key must pass the same limit.
   */
  semaphore(key: string, limit: number): Semaphore
  list(options?: ListLocksOptions): Promise<LockListing[]>
  /** Revokes a lock from its holders. Returns the number of broken leases. */
  break(key: string, options?: { readonly id?: string | undefined }): Promise<number>
  /** The number of leases that this process holds, and the number of its callers that are waiting for a lock. */
  readonly counts: { readonly held: number; readonly waiting: number }
  /** Aborts and releases all leases, rejects all waiting callers with 'lock-closed', and closes the engine. */
  close(): Promise<void>
}

/**
 * Creates locks on an engine: `redisLocks`, `postgresLocks`, `etcdLocks`, `sqliteLocks` or `memoryLocks`.
 *
 * ```ts
 * const locks = createLocks(redisLocks({ url: process.env.REDIS_URL }))
 *
 * await locks.using('sku:tea', (lease) =>
 *   postgresFenced(pool, lease, (client) => client.query(`update stock set units = 10 where sku = 'tea'`)),
 * )
 * ```
 *
 * A lock alone is not safe, because a paused holder can outlive its lease. Pass the lease to the fence of each database
 * that you write to. The returned object takes ownership of the engine.
 */
export function createLocks(engine: LockEngine, options: LocksOptions = {}): Locks {
  return new EngineLocks(engine, options)
}

interface PermitRequest {
  readonly permits: number
  readonly limit: number
}

const exclusive: PermitRequest = { permits: readWriteLimit, limit: readWriteLimit }
const shared: PermitRequest = { permits: 1, limit: readWriteLimit }
/**
 * A token this many microseconds ahead of the wall clock must stem from a caller's `tokenFloor`, and does not raise the
 * minimum token of other keys.
 */
const tokenAheadMax = 86_400_000_000

/** The counts of all `Locks` objects of this process, by engine name. */
const totals = { held: new NamedSums(), waiting: new NamedSums() }

class EngineLocks implements Locks, HeldLockOwner {
  readonly engine: LockEngine
  readonly clock: LockClock
  readonly releases: ReleaseRetrier
  readonly #lifetime = new Lifetime(() => new HeadraceError('lock-closed'))
  readonly #defaults: AcquireSettings
  readonly #waiters: Waiters
  readonly #heldLocks = new InFlightMap<string, HeldLock>()
  readonly #countHeld: (count: number) => number
  readonly #countWaiting: (count: number) => number
  #nextId = 0
  /** New tokens of every key are higher than this value, even if the engine has lost data. */
  #highestToken = 0

  constructor(engine: LockEngine, options: LocksOptions) {
    const { defaults, waitersMax } = checkLocks(options)
    this.engine = engine
    this.clock = options.clock ?? monotonicClock
    this.#defaults = defaults
    this.#countHeld = totals.held.contributor(engine.engine)
    this.#countWaiting = totals.waiting.contributor(engine.engine)
    this.releases = new ReleaseRetrier(engine, this.clock, this.#lifetime)
    this.#waiters = new Waiters({
      engine,
      clock: this.clock,
      lifetime: this.#lifetime,
      releases: this.releases,
      random: options.random ?? Math.random,
      waitersMax,
      onQueued: (key) => this.#publishEvent('waiting', key),
    })
    engine.listen({
      granted: (id, token) => this.#waiters.onGranted(id, token),
      broken: (id) => this.#heldLocks.get(id)?.markBroken(),
      gap: () => detach(this.#waiters.onGap()),
    })
  }

  get counts(): { readonly held: number; readonly waiting: number } {
    return { held: this.#heldLocks.size, waiting: this.#waiters.waiting }
  }

  async acquire(key: string | readonly string[], options?: AcquireOptions): Promise<Lease> {
    const settings = checkAcquire(options, this.#defaults)
    const keys = checkKeys(key)
    return (await this.#tryAcquire(keys, settings.shared ? shared : exclusive, settings)) ?? this.#throwNotFree(keys)
  }

  async tryAcquire(key: string | readonly string[], options?: Omit<AcquireOptions, 'waitMs'>): Promise<Lease | null> {
    const settings = checkAcquire({ ...options, waitMs: 0 }, this.#defaults)
    return this.#tryAcquire(checkKeys(key), settings.shared ? shared : exclusive, settings)
  }

  async using<T>(key: string | readonly string[], run: (lease: Lease) => Promise<T> | T, options?: AcquireOptions): Promise<T> {
    const settings = checkAcquire(options, this.#defaults)
    return this.#using(checkKeys(key), settings.shared ? shared : exclusive, settings, run)
  }

  semaphore(key: string, limit: number): Semaphore {
    const keys = checkKeys(key)
    checkInteger('limit', limit, 1, semaphoreLimitMax)
    const parseOptions = ({
      permits = 1,
      ...rest
    }: SemaphoreOptions = {}): { readonly settings: AcquireSettings; readonly share: PermitRequest } => {
      checkInteger('permits', permits, 1, limit)
      return { settings: checkAcquire(rest, this.#defaults), share: { permits, limit } }
    }
    return {
      acquire: async (options) => {
        const { settings, share } = parseOptions(options)
        return (await this.#tryAcquire(keys, share, settings)) ?? this.#throwNotFree(keys)
      },
      tryAcquire: async (options) => {
        const { settings, share } = parseOptions({ ...options, waitMs: 0 })
        return this.#tryAcquire(keys, share, settings)
      },
      using: async (run, options) => {
        const { settings, share } = parseOptions(options)
        return this.#using(keys, share, settings, run)
      },
    }
  }

  list(options?: ListLocksOptions): Promise<LockListing[]> {
    return listLocks(this.engine, options)
  }

  break(key: string, options?: { readonly id?: string }): Promise<number> {
    return breakLock(this.engine, key, options)
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      // The calls in flight may still acquire or release a lock. The current holders keep their locks until these calls end.
      await this.#lifetime.settled()
      await Promise.all([...this.#heldLocks.values()].map((lock) => lock.close()))
      await this.#lifetime.settled()
      await this.engine.close()
    })
  }

  observeToken(key: string, tokenBefore: number | null, sentAt: number): void {
    if (tokenBefore !== null) this.#waiters.mark(key, tokenBefore, sentAt)
  }

  onLockLost(lock: HeldLock): void {
    this.#heldLocks.delete(lock.id)
    this.#publishEvent('lost', lock.key, { heldSince: lock.heldSince })
  }

  onLockReleased(lock: HeldLock): void {
    this.#heldLocks.delete(lock.id)
    this.#publishEvent('released', lock.key, { heldSince: lock.heldSince })
  }

  #throwNotFree(keys: readonly string[]): never {
    const heldKey = keys.find((key) => this.#isHeldInProcess(key))
    const hint = heldKey === undefined ? '' : ` A lease of this process holds ${JSON.stringify(heldKey)}.`
    throw new HeadraceError(
      'lock-timeout',
      `The lock ${keys.map((key) => JSON.stringify(key)).join(', ')} is not free, and waitMs is 0.${hint}`,
    )
  }

  async #tryAcquire(keys: readonly string[], share: PermitRequest, settings: AcquireSettings): Promise<Lease | null> {
    this.#lifetime.throwIfClosed()
    settings.signal?.throwIfAborted()
    const missing = this.#resolveReentry(keys, share, settings)
    if (missing instanceof NestedLease) return missing
    const deadline = this.clock.now() + settings.waitMs
    for (;;) {
      const locks = await this.#acquireKeys(missing, share, settings, deadline)
      if (locks === null) return null
      if (!this.#lifetime.isClosed && locks.every((lock) => lock.held)) return new MultiKeyLease(locks)
      // This process was paused for so long that a lease expired before it could be returned. Retry until the deadline.
      await this.#releaseAll(locks)
      this.#lifetime.throwIfClosed()
      if (this.clock.now() >= deadline) {
        if (settings.waitMs === 0) return null
        throw new HeadraceError(
          'lock-timeout',
          `The lease of ${keys.map((key) => JSON.stringify(key)).join(', ')} was granted but ended before the caller received it, and waitMs has elapsed.`,
        )
      }
    }
  }

  /** Acquires all keys in order, or none of them. Returns null if a key is not free and the caller does not want to wait. */
  async #acquireKeys(
    keys: readonly string[],
    share: PermitRequest,
    settings: AcquireSettings,
    deadline: number,
  ): Promise<HeldLock[] | null> {
    const locks: HeldLock[] = []
    try {
      for (const key of keys) {
        const lock = await this.#lifetime.track(this.#acquireKey(key, share, settings, deadline))
        if (lock === null) {
          await this.#releaseAll(locks)
          return null
        }
        locks.push(lock)
      }
      return locks
    } catch (error) {
      await this.#releaseAll(locks)
      throw error
    }
  }

  async #releaseAll(locks: readonly HeldLock[]): Promise<void> {
    await Promise.all([...locks].reverse().map((lock) => lock.release()))
  }

  /** Returns the keys to acquire, or a nested lease if the calling code already holds all of the keys. */
  #resolveReentry(keys: readonly string[], share: PermitRequest, settings: AcquireSettings): readonly string[] | NestedLease {
    for (const key of keys) {
      const held = findHeldInScope(this, key)
      if (held === undefined) continue
      const name = JSON.stringify(key)
      if (!settings.reentrant) {
        throw new HeadraceError(
          'lock-reentered',
          `This call already holds the lock ${name}, so taking it again would deadlock. Pass the lease on, or set { reentrant: true }.`,
        )
      }
      if (held.shared && share.permits > 1) {
        throw new HeadraceError(
          'lock-reentered',
          `This call holds the lock ${name} in shared mode. Two such calls would deadlock if both upgraded to exclusive mode. Take the lock in exclusive mode from the start.`,
        )
      }
      if (!keys.every((other) => held.lease.tokens.has(other))) {
        throw new HeadraceError(
          'lock-reentered',
          `This call holds ${name} but not all of the keys that it requests. Taking the rest now would break the sorted order of keys. Take all keys in one call.`,
        )
      }
      return new NestedLease(held.lease)
    }
    return keys
  }

  async #acquireKey(key: string, share: PermitRequest, settings: AcquireSettings, deadline: number): Promise<HeldLock | null> {
    // The keys are acquired one at a time, so `close` may have been called since the previous key.
    this.#lifetime.throwIfClosed()
    const { ttlMs } = settings
    const requestedAt = this.clock.now()
    const waitMs = settings.waitMs === 0 ? 0 : Math.max(1, Math.ceil(deadline - requestedAt))
    const request: LockRequest = {
      key,
      id: `${this.engine.client}/${(this.#nextId++).toString(36)}`,
      permits: share.permits,
      limit: share.limit,
      ttlMs,
      waitMs,
      tokenFloor: Math.max(settings.tokenFloor, this.#highestToken),
    }
    let grant: Grant | null
    try {
      grant = waitMs === 0 ? await this.#waiters.tryAcquire(request) : await this.#waiters.acquire(request, settings.signal, requestedAt)
    } catch (error) {
      this.#publishEvent('refused', key, { requestedAt })
      throw this.#lifetime.isClosed || !this.#isHeldInProcess(key) ? error : withHeldHereHint(error, key)
    }
    if (grant === null) {
      this.#publishEvent('refused', key, { requestedAt })
      return null
    }
    if (grant.token > this.#highestToken && grant.token < Date.now() * 1_000 + tokenAheadMax) this.#highestToken = grant.token
    const lock = new HeldLock(this, request, grant, settings.extend)
    this.#heldLocks.set(request.id, lock)
    this.#publishEvent('granted', key, { requestedAt })
    if (this.#lifetime.isClosed) {
      await lock.release()
      this.#lifetime.throwIfClosed()
    }
    return lock
  }

  async #using<T>(
    keys: readonly string[],
    share: PermitRequest,
    settings: AcquireSettings,
    run: (lease: Lease) => Promise<T> | T,
  ): Promise<T> {
    const lease = (await this.#tryAcquire(keys, share, settings)) ?? this.#throwNotFree(keys)
    let result: T
    try {
      result = await (lease instanceof MultiKeyLease
        ? runHolding(this, lease, share.permits < share.limit, async () => run(lease))
        : run(lease))
    } catch (error) {
      await lease.release()
      throw error
    }
    if (!(await lease.release())) {
      throw (
        (lease as MultiKeyLease | NestedLease).lost ??
        new HeadraceError(
          'lease-lost',
          `The lease of ${keys.map((key) => JSON.stringify(key)).join(', ')} ended before the work under it finished.`,
        )
      )
    }
    return result
  }

  #isHeldInProcess(key: string): boolean {
    for (const lock of this.#heldLocks.values()) if (lock.key === key) return true
    return false
  }

  #publishEvent(
    event: 'waiting' | 'granted' | 'refused' | 'released' | 'lost',
    key: string,
    times: { requestedAt?: number; heldSince?: number } = {},
  ): void {
    const held = this.#countHeld(this.#heldLocks.size)
    const waiting = this.#countWaiting(this.#waiters.waiting)
    publish('headrace:lock', () => {
      const now = this.clock.now()
      const { requestedAt = now, heldSince = now } = times
      return { engine: this.engine.engine, event, key, waitMs: now - requestedAt, heldMs: now - heldSince, held, waiting }
    })
  }
}

/** If this process itself holds the key, the usual cause is a lease that was not passed on, or not released. */
function withHeldHereHint(error: unknown, key: string): unknown {
  if (!HeadraceError.is(error) || error.code !== 'lock-timeout') return error
  return new HeadraceError('lock-timeout', `${error.message} A lease of this process holds it now.`, {
    details: { ...error.details, key, heldHere: true },
  })
}
