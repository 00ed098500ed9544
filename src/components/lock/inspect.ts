/** Functions for operators: list the locks that have holders or waiters, and break a lock. */
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import { type LockEngine, type LockStatus, readWriteLimit } from './contract.ts'
import { checkKey } from './options.ts'

export const listKeysMax = 100_000

export interface LockListing {
  readonly key: string
  readonly kind: 'exclusive' | 'shared' | 'semaphore'
  /** The number of permits of a semaphore. Null for other kinds of lock. */
  readonly limit: number | null
  readonly holders: readonly {
    /** Identifies the acquisition. Consists of the host, the process id, a random part and a number. */
    readonly id: string
    /** The host and the process id of the process that holds the lock. */
    readonly owner: string
    readonly token: number
    readonly permits: number
    /** The time until the lease expires unless it is extended, in milliseconds. */
    readonly remainingMs: number
  }[]
  readonly waiting: number
  readonly lastToken: number
}

export interface ListLocksOptions {
  /** The maximum number of locks to list. Default: 1000. */
  readonly max?: number | undefined
  /**
   * Redis only. If true, scans all keys of the server. This also finds locks that are missing from the lock index.
   */
  readonly scan?: boolean | undefined
}

/**
 * Returns the locks that have holders or waiters, sorted by key.
 *
 * ```ts
 * const engine = redisLocks({ url: process.env.REDIS_URL })
 * for (const { key, holders } of await listLocks(engine, { max: 100 })) {
 *   console.log(key, holders.map(({ owner }) => owner))
 * }
 * ```
 */
export async function listLocks(engine: LockEngine, options: ListLocksOptions = {}): Promise<LockListing[]> {
  checkNames('list', options, ['max', 'scan'])
  const { max = 1_000, scan } = options
  checkInteger('max', max, 1, listKeysMax)
  const found = await engine.list(max, scan)
  return found.map(toListing).sort((a, b) => (a.key < b.key ? -1 : 1))
}

/** Returns null if the key has no holders and no waiters. */
export async function findLock(engine: LockEngine, key: string): Promise<LockListing | null> {
  const found = engine.status === undefined ? (await engine.list(listKeysMax)).find((each) => each.key === key) : await engine.status(key)
  return found ? toListing(found) : null
}

/**
 * Revokes a lock from all of its holders, or only from the holder `id`, and grants the lock to the next waiter.
 *
 * ```ts
 * const engine = redisLocks({ url: process.env.REDIS_URL })
 * const broken = await breakLock(engine, 'sku:tea')
 * await engine.close()
 * ```
 *
 * A reachable holder is notified immediately, but only the fence in the database stops its further writes. Returns the
 * number of broken leases.
 */
export async function breakLock(engine: LockEngine, key: string, options: { readonly id?: string | undefined } = {}): Promise<number> {
  checkNames('break', options, ['id'])
  checkKey(key)
  return engine.break(key, options.id)
}

/** Breaks the leases of exactly these holders, and returns the holders that still had their lease. */
export async function breakHolders(engine: LockEngine, key: string, holders: LockListing['holders']): Promise<LockListing['holders']> {
  const broken: LockListing['holders'][number][] = []
  for (const holder of holders) if ((await breakLock(engine, key, { id: holder.id })) > 0) broken.push(holder)
  return broken
}

function toListing(status: LockStatus): LockListing {
  const { key, limit, holders, waiting, lastToken } = status
  const isReadWrite = limit === readWriteLimit
  const shared = isReadWrite && holders.length > 0 && holders.every((holder) => holder.permits < readWriteLimit)
  return {
    key,
    kind: isReadWrite ? (shared ? 'shared' : 'exclusive') : 'semaphore',
    limit: isReadWrite ? null : limit,
    holders: holders.map((holder) => ({
      ...holder,
      permits: isReadWrite ? 1 : holder.permits,
      owner: holder.id.split(':').slice(0, 2).join(':'),
    })),
    waiting,
    lastToken,
  }
}
