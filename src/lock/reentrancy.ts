/**
 * Knows which keys the running code holds, so that taking one again is an
 * answer and not a wait for oneself. Code inside `using(key, …)` holds the key,
 * and so does everything that it calls and awaits. A bare `acquire` holds for
 * nobody in particular: its lease can be handed around.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { MultiKeyLease } from './lease.ts'

interface ScopedLease {
  readonly owner: object
  readonly lease: MultiKeyLease
  readonly shared: boolean
}

/** Emptied when its work has ended: promises keep their context, so each turn of a job that plans the next one would keep all earlier leases. */
interface Scope {
  held: ScopedLease | null
}

/** The innermost first. */
const storage = new AsyncLocalStorage<readonly Scope[]>()

/** The lease of `owner` under which the running code holds the key; work that outlived its lease holds nothing. */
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
