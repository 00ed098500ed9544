/**
 * Tracks which lock keys the running code holds, so that acquiring a key again returns or fails immediately instead of
 * deadlocking. Code inside `using(key, …)` holds the key, and so does everything that this code calls and awaits. A
 * lease from a plain `acquire` is not tracked, because it can be passed to other code.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { MultiKeyLease } from './lease.ts'

interface ScopedLease {
  readonly owner: object
  readonly lease: MultiKeyLease
  readonly shared: boolean
}

/**
 * The lease of one `using` call, cleared when that call ends. Promises retain their async context, so a job that
 * schedules its own next run would otherwise retain the leases of all earlier runs.
 */
interface Scope {
  held: ScopedLease | null
}

/** The calls of `locks.using` that enclose the running code, innermost first. */
const storage = new AsyncLocalStorage<readonly Scope[]>()

/** Searches only the leases of `owner`, a `Locks` object. Returns undefined if the code has outlived its lease. */
export function findHeldInScope(owner: object, key: string): ScopedLease | undefined {
  for (const { held } of storage.getStore() ?? []) {
    if (held?.owner === owner && held.lease.held && held.lease.tokens.has(key)) return held
  }
  return undefined
}

export async function runHolding<T>(owner: object, lease: MultiKeyLease, shared: boolean, run: () => Promise<T>): Promise<T> {
  const scope: Scope = { held: { owner, lease, shared } }
  const outer = storage.getStore()?.filter(({ held }) => held !== null) ?? []
  try {
    return await storage.run([scope, ...outer], run)
  } finally {
    scope.held = null
  }
}
