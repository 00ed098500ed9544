/** A lock engine in the memory of one process, for tests and single-process programs. */
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import type { LockEngine } from '../contract.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { MemoryLockStore } from './store.ts'

export interface MemoryLocksOptions {
  /** Engines with the same store share their locks. Default: a new store. */
  readonly store?: MemoryLockStore | undefined
  /** The maximum number of waiters for one key. Default: 10000. */
  readonly waitersMax?: number | undefined
}

/**
 * Creates an in-memory lock engine.
 *
 * ```ts
 * const locks = createLocks(memoryLocks())
 * await locks.using('report', () => sendReport())
 * await locks.close()
 * ```
 */
export function memoryLocks(options: MemoryLocksOptions = {}): LockEngine {
  checkNames('memoryLocks', options, ['store', 'waitersMax'])
  const { store = new MemoryLockStore(), waitersMax = 10_000 } = options
  checkInteger('waitersMax', waitersMax, 1, 1_000_000)
  const client = clientName()
  return {
    engine: 'memory',
    client,
    tellsGaps: true,
    listen: (events) => store.join(client, events),
    acquire: async (request) => store.acquire(request, waitersMax),
    extend: async (key, id, token, ttlMs) => store.extend(key, id, token, ttlMs),
    release: async (key, id) => store.release(key, id),
    list: async (max) => store.list(max),
    break: async (key, id) => store.break(key, id),
    close: async () => store.leave(client),
  }
}
