/** What the callback of a transaction sees: the databases it named, and savepoints over all of them. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Transaction } from '../coordinator-contract.ts'
import type { OpenTransaction } from './global-transaction.ts'

/** The savepoints that the running code is inside of, of any transaction. */
const enclosingSavepoints = new AsyncLocalStorage<readonly symbol[]>()
/** Following code makes every promise of the process slower, so it ends with the last savepoint. */
let openSavepointCount = 0

/** Calls the callback, and waits for a savepoint that it has left open: a commit would keep a part of it. */
export async function runCallback<T>(
  tx: OpenTransaction,
  keys: ReadonlyMap<string, string>,
  attempt: number,
  callback: (view: Transaction) => Promise<T>,
): Promise<T> {
  let openSavepoint = null as Deferred<void> | null
  let hasReturned = false
  const nameOf = (key: string): string => keys.get(key) ?? key
  const view: Transaction = {
    gid: tx.gid,
    databases: Object.fromEntries([...keys].map(([key, name]) => [key, tx.database(name)])) as Transaction['databases'],
    get signal() {
      return tx.cancellation.signal
    },
    attempt,
    database: (key) => tx.database(nameOf(key)),
    client: (key) => tx.client(nameOf(key)),
    explain: () => tx.explain(),
    async savepoint(run) {
      if (hasReturned) throw new HeadraceError('transaction-closed', 'savepoint() was called after the callback had returned. Await it.')
      if (openSavepoint !== null) {
        throw new HeadraceError(
          'transaction-nested',
          'savepoint() was called while another savepoint is open. Savepoints cannot be nested, so await the open savepoint first.',
        )
      }
      openSavepoint = deferred()
      openSavepointCount += 1
      const savepointId = Symbol('savepoint')
      try {
        await tx.savepoint(() => enclosingSavepoints.getStore()?.includes(savepointId) === true)
        try {
          // Awaited inside: a lazy query begins only at its `then`.
          const value = await enclosingSavepoints.run([...(enclosingSavepoints.getStore() ?? []), savepointId], async () => await run())
          await tx.releaseSavepoint()
          return value
        } catch (error) {
          // If that fails, too, it is a vote to abort. The first error tells why.
          await tx
            .rollbackToSavepoint()
            .then(() => tx.releaseSavepoint())
            .catch(() => undefined)
          throw error
        }
      } finally {
        openSavepoint.resolve()
        openSavepoint = null
        openSavepointCount -= 1
        if (openSavepointCount === 0) enclosingSavepoints.disable()
      }
    },
  }
  const value = await callback(view)
  hasReturned = true
  if (openSavepoint !== null) await openSavepoint.promise
  return value
}
