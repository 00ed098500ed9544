/** What an operator sees and does: which locks are held and waited for, and taking one away. */
import { checkNames, checkInteger } from '../std/options/bounds.ts'
import { type LockEngine, type LockStatus, readWriteLimit } from './contract.ts'
import { checkKey } from './options.ts'

/** Keys in one listing. */
const listKeysMax = 100_000

export interface LockListing {
  readonly key: string
  readonly kind: 'exclusive' | 'shared' | 'semaphore'
  /** Of a semaphore: its limit. */
  readonly limit: number | null
  readonly holders: readonly {
    /** Names the acquisition: host, process, a random part and a number. */
    readonly id: string
    /** The process that holds it: host and process number. */
    readonly owner: string
    readonly token: number
    readonly permits: number
    /** When the lease ends unless it is extended. */
    readonly remainingMs: number
  }[]
  readonly waiting: number
  readonly lastToken: number
}

export interface ListLocksOptions {
  /** Default: 1000. */
  readonly max?: number | undefined
  /** On Redis: walks over all keys of the server, and so finds the locks that its index lacks, such as those of earlier releases. */
  readonly scan?: boolean | undefined
}

/** The locks that are held or waited for, by key. */
export async function listLocks(engine: LockEngine, options: ListLocksOptions = {}): Promise<LockListing[]> {
  checkNames('list', options, ['max', 'scan'])
  const { max = 1_000, scan } = options
  checkInteger('max', max, 1, listKeysMax)
  const found = await engine.list(max, scan)
  return found.map(toListing).sort((a, b) => (a.key < b.key ? -1 : 1))
}

/** The lock of one key; null when nobody holds it or waits for it. */
export async function findLock(engine: LockEngine, key: string): Promise<LockListing | null> {
  const found = engine.status === undefined ? (await engine.list(listKeysMax)).find((each) => each.key === key) : await engine.status(key)
  return found ? toListing(found) : null
}

/**
 * Takes a lock away from whoever holds it (from one of them, by `id`), and lets the next waiter in.
 * The holder is told at once if it can be reached; only the fence in the
 * database stops what it still writes. Returns how many leases were broken.
 */
export async function breakLock(engine: LockEngine, key: string, options: { readonly id?: string | undefined } = {}): Promise<number> {
  checkNames('break', options, ['id'])
  checkKey(key)
  return engine.break(key, options.id)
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
