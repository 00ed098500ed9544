/**
 * Runs transactions on a user's own SQLite file, one transaction at a time. Queue handlers use this to get the database
 * methods of `databases/contract.ts`.
 *
 * Do not use this for a database of an app, whose commits are controlled by home (`src/home`).
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { DatabaseSync } from 'node:sqlite'
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import type { Database } from '../contract.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { rebuildBuildDependentIndexes } from './build-dependent-indexes.ts'
import { writeHandle } from './database-handles.ts'
import { DatabaseMethods } from './methods/database-methods.ts'
import { upgradeUserCreatedTables } from './system-tables/user-created-tables.ts'

export interface SqliteTransactionsOptions {
  /** The path of the database file. A missing file is created, but its directory must already exist. */
  readonly file: string
  /** The SQL that creates the tables. It runs every time the file is opened, so it must be idempotent. */
  readonly schema?: string | undefined
  /**
   * The maximum wait for other writers of the file, in milliseconds. Also limits how long a nested `transact` call
   * waits for the outer transaction. Default: 5000.
   */
  readonly timeoutMs?: number | undefined
}

export interface SqliteTransactions {
  /**
   * Runs `run` in a transaction, and commits with `synchronous=FULL`.
   *
   * ```ts
   * await transact(async (database) => {
   *   await database.addMany('stock', 'sku', [{ sku: 'tea', units: -1 }])
   *   await database.insertMany('orders', [{ id, sku: 'tea', buyer: 'ann' }])
   * })
   * ```
   *
   * Rolls back if `run` or any of its statements fails.
   *
   * A call from inside another transaction of this object runs after that outer transaction. The nested call rejects
   * with 'transaction-nested' if the outer transaction is still open after `timeoutMs`, whether or not the call is
   * awaited. So a nested call that the outer transaction awaits always rejects.
   *
   * Rejects with 'sql-busy' after waiting ten minutes for earlier transactions.
   */
  transact<T>(run: (database: Database) => Promise<T>): Promise<T>
  /**
   * Closes the file and rolls back the open transaction. The open transaction, all waiting transactions and all later
   * calls fail with 'sql-failed'.
   */
  close(): void
}

/** `timeoutMs` does not apply to the wait for earlier transactions, because handlers may run for a long time. */
const queueWaitMsMax = 600_000

/**
 * Opens a SQLite file for running transactions.
 *
 * ```ts
 * const { transact } = sqliteTransactions({
 *   file: './data/shop.sqlite',
 *   schema: 'create table if not exists stock (sku text primary key not null, units integer not null)',
 * })
 * await transact((database) => database.insertMany('stock', [{ sku: 'tea', units: 5 }]))
 * ```
 *
 * Throws 'data-unreadable' or 'sql-failed' if the file cannot be opened or set up.
 */
export function sqliteTransactions(options: SqliteTransactionsOptions): SqliteTransactions {
  checkNames('sqliteTransactions', options, ['file', 'schema', 'timeoutMs'])
  const { file, schema, timeoutMs = 5_000 } = options
  checkInteger('timeoutMs', timeoutMs, 10, 600_000)
  const lifetime = new Lifetime(() => new HeadraceError('sql-failed', `SQLite '${file}' is closed: do not use it after close().`))
  const define = (database: DatabaseSync): void => {
    database.exec(schema ?? '')
    upgradeUserCreatedTables(file, database)
    rebuildBuildDependentIndexes(database)
  }
  const writer = new SqliteWriter(file, file, { synchronous: 'full', define, lifetime })
  const methods = new DatabaseMethods(file, writer.database)
  const mutex = new Semaphore(1)
  /**
   * Inside a transaction, holds a promise that resolves when that transaction ends. The storage is disabled between
   * transactions, because it slows down every promise.
   */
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
      // A nested transaction is not refused immediately, because it can succeed if the outer transaction ends in time.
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
      const end = Promise.withResolvers<void>()
      let hasEnded = false
      let failure: unknown = null
      try {
        await writer.beginInTurn(wait)
        const handle = writeHandle(async (call) => {
          if (hasEnded) throw new HeadraceError('transaction-closed')
          writer.check()
          // SQLite rolls back the whole transaction on some errors. A later statement would then be committed on its own.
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
