/**
 * Builds the object that a transaction's callback receives. It provides the databases that the caller named, and
 * savepoints that span all of these databases.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Transaction } from '../coordinator-contract.ts'
import type { OpenTransaction } from './open-transaction.ts'

/** The savepoints inside which the current code is running. All transactions in the process share this storage. */
const enclosingSavepoints = new AsyncLocalStorage<readonly symbol[]>()
/** AsyncLocalStorage slows down every promise in the process, so it is disabled when the last savepoint closes. */
let openSavepointCount = 0

const signalKey = Symbol('signal')
type View = Omit<Transaction, 'signal'> & { readonly [signalKey]: () => AbortSignal }

/**
 * Creates the signal on demand. All transactions share this getter, because V8 stores a getter in the old generation. A
 * closure would keep its whole transaction in memory until a full collection.
 */
const signalProperty: PropertyDescriptor = {
  enumerable: true,
  configurable: true,
  get(this: View) {
    return this[signalKey]()
  },
}

/** Also waits for any savepoint that the callback left open. Otherwise the commit would include only part of its work. */
export async function runCallback<T>(
  tx: OpenTransaction,
  keys: ReadonlyMap<string, string>,
  attempt: number,
  callback: (view: Transaction) => Promise<T>,
): Promise<T> {
  let openSavepoint = null as PromiseWithResolvers<void> | null
  let hasReturned = false
  const nameOf = (key: string): string => keys.get(key) ?? key
  const view: View = {
    gid: tx.gid,
    databases: Object.fromEntries([...keys].map(([key, name]) => [key, tx.database(name)])) as Transaction['databases'],
    [signalKey]: () => tx.cancellation.signal,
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
      openSavepoint = Promise.withResolvers()
      openSavepointCount += 1
      const savepointId = Symbol('savepoint')
      try {
        await tx.savepoint(() => enclosingSavepoints.getStore()?.includes(savepointId) === true)
        try {
          // Await the result inside the savepoint's async context, because a lazy query starts only when its `then` is called.
          const value = await enclosingSavepoints.run([...(enclosingSavepoints.getStore() ?? []), savepointId], async () => await run())
          await tx.releaseSavepoint()
          return value
        } catch (error) {
          // If the rollback to the savepoint also fails, that failure aborts the transaction. Throw the original error anyway,
          // because it explains the cause.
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
  const value = await callback(Object.defineProperty(view, 'signal', signalProperty) as View & Transaction)
  hasReturned = true
  if (openSavepoint !== null) await openSavepoint.promise
  return value
}
