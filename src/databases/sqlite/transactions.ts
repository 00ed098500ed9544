/**
 * Transactions on a SQLite file of the user's own, for handlers of a queue:
 * the verbs of databases/contract.ts, one transaction at a time.
 *
 * Not for a database of an app: there home decides (`src/home`).
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import type { Database } from '../contract.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { writeHandle } from './handle.ts'
import { DatabaseMethods } from './methods/methods.ts'
import { upgradeUserCreatedTables } from './system-tables/user-created-tables.ts'

export interface SqliteTransactionsOptions {
  /** Path of the file; it is made when it is missing, its folder is not. */
  readonly file: string
  /** SQL that makes the tables, run at the start: write it so that a second run changes nothing. */
  readonly schema?: string | undefined
  /** Longest wait for others that write to the file, and of a nested `transact` for the outer one, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
}

export interface SqliteTransactions {
  /**
   * Runs one transaction and commits it with `synchronous=FULL`; rolls back when `run`, or a statement in it, fails.
   * A call from inside another transaction of this object runs after that transaction. It rejects with 'transaction-nested'
   * if that transaction is still open after `timeoutMs`, whether or not the call is awaited there. An awaited call always does.
   * Rejects with 'sql-busy' after it has waited ten minutes for its turn.
   */
  transact<T>(run: (database: Database) => Promise<T>): Promise<T>
  /** Undoes the transaction that is open. That one, those that wait and later ones fail with 'sql-failed'. */
  close(): void
}

/** The longest wait behind the transactions of the same object. `timeoutMs` does not apply there, because handlers may take long. */
const queueWaitMsMax = 600_000

/** Opens a file for transactions. Throws 'data-unreadable' and 'sql-failed'. */
export function sqliteTransactions(options: SqliteTransactionsOptions): SqliteTransactions {
  checkNames('sqliteTransactions', options, ['file', 'schema', 'timeoutMs'])
  const { file, schema, timeoutMs = 5_000 } = options
  checkInteger('timeoutMs', timeoutMs, 10, 600_000)
  const lifetime = new Lifetime(() => new HeadraceError('sql-failed', `SQLite '${file}' is closed: do not use it after close().`))
  const define = (database: DatabaseSyncInstance): void => {
    database.exec(schema ?? '')
    upgradeUserCreatedTables(file, database)
  }
  const writer = new SqliteWriter(file, file, { synchronous: 'full', define, lifetime })
  const methods = new DatabaseMethods(file, writer.database)
  const mutex = new Semaphore(1)
  /** The end of the transaction that the running code is inside of. It slows every promise, so it is disabled between transactions. */
  const enclosing = new AsyncLocalStorage<Promise<void>>()
  const wait = { gid: null, waitMs: timeoutMs }
  lifetime.onClose(() => writer.close())

  const refuseNested = (): never => {
    throw new HeadraceError(
      'transaction-nested',
      `transact() was called inside another transaction on SQLite '${file}', which did not end within ${timeoutMs} ms. Use the database of the outer transaction.`,
    )
  }
  const throwQueueTimeout = (): never => {
    throw new HeadraceError(
      'sql-busy',
      `Earlier transactions on SQLite '${file}' did not end within ${queueWaitMsMax} ms. A handler may hang.`,
    )
  }
  const acquireMutex = async (): Promise<void> => {
    const outerEnd = enclosing.getStore()
    const acquired = mutex.acquire()
    try {
      // A nested call is not refused at once, because it succeeds if the outer transaction ends in time.
      if (outerEnd !== undefined) await withTimeout(lifetime.untilClosed(outerEnd), timeoutMs, refuseNested)
      await withTimeout(lifetime.untilClosed(acquired), queueWaitMsMax, throwQueueTimeout)
    } catch (error) {
      detach(acquired.then(() => mutex.release()))
      throw error
    }
  }

  return {
    async transact(run) {
      await acquireMutex()
      const end = deferred<void>()
      let hasEnded = false
      let failure: unknown = null
      try {
        await writer.beginInTurn(wait)
        const handle = writeHandle(async (call) => {
          if (hasEnded) throw new HeadraceError('transaction-closed')
          writer.check()
          // SQLite undoes the whole transaction on some errors: a statement after that would be true at once, and alone.
          if (!writer.database.isTransaction) throw failure
          try {
            return methods.run(call)
          } catch (error) {
            failure ??= error
            throw HeadraceError.is(error) ? writer.handleError(error) : error
          }
        })
        const result = await enclosing.run(end.promise, run, handle)
        if (failure !== null) throw failure as Error
        lifetime.throwIfClosed()
        writer.commit()
        return result
      } finally {
        hasEnded = true
        enclosing.disable()
        end.resolve()
        writer.rollback()
        mutex.release()
      }
    },
    close: () => lifetime.end(),
  }
}
