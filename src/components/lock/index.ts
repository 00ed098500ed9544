/** The entry point `headrace/lock`, which provides distributed locks. */
export { FencedError, type Fenceable, type LockEngine } from './contract.ts'
export { type LockClock, monotonicClock } from './clock.ts'
export { breakLock, listLocks, type ListLocksOptions, type LockListing } from './inspect.ts'
export type { Lease } from './lease.ts'
export { createLocks, type Locks, type Semaphore, type SemaphoreOptions } from './locks.ts'
export type { AcquireOptions, LocksOptions } from './options.ts'
