/**
 * Knows which keys the running code holds, so that taking one again is an
 * answer and not a wait for oneself. Code inside `using(key, …)` holds the key,
 * and so does everything that it calls and awaits. A bare `acquire` holds for
 * nobody in particular: its lease can be handed around.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { KeysLease } from './lease.ts'

interface Held {
  readonly owner: object
  readonly lease: KeysLease
  readonly shared: boolean
}

/** The innermost first. */
const storage = new AsyncLocalStorage<readonly Held[]>()

/** The lease of `owner` under which the running code holds the key; work that outlived its lease holds nothing. */
export function heldHere(owner: object, key: string): Held | undefined {
  return storage.getStore()?.find((held) => held.owner === owner && held.lease.held && held.lease.tokens.has(key))
}

export function runHolding<T>(owner: object, lease: KeysLease, shared: boolean, run: () => Promise<T>): Promise<T> {
  // A job that plans its next turn under a lease would keep the leases of all its turns.
  const outer = storage.getStore()?.filter((held) => held.lease.held)
  const own = { owner, lease, shared }
  return storage.run(outer === undefined ? [own] : [own, ...outer], run)
}
