/**
 * Transactions on a SQLite file of the user's own, for handlers of a queue:
 * the verbs of databases/contract.ts, one transaction at a time.
 *
 * Not for a database of an app: there home decides (`src/home`).
 */
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { checkNames, checkWhole } from '../../std/bounds.ts'
import type { Database } from '../contract.ts'
import { HeadraceError } from '../../std/errors.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { Mutex } from '../../std/mutex.ts'
import { SqliteWriter } from '../../connections/sqlite/writer.ts'
import { writeHandle } from './handle.ts'
import { Verbs } from './verbs.ts'
import { upgradeScriptedTables } from './scripted-tables.ts'

export interface SqliteTransactionsOptions {
  /** Path of the file; it is made when it is missing, its folder is not. */
  readonly file: string
  /** SQL that makes the tables, run at the start: write it so that a second run changes nothing. */
  readonly schema?: string | undefined
  /** Longest wait for others that write to the file, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
}

export interface SqliteTransactions {
  /** Runs one transaction and commits it with `synchronous=FULL`; rolls back when `run`, or a statement in it, fails. */
  transact<T>(run: (database: Database) => Promise<T>): Promise<T>
  /** Undoes the transaction that is open. That one, those that wait and later ones fail with 'sql-failed'. */
  close(): void
}

/** Opens a file for transactions. Throws 'data-unreadable' and 'sql-failed'. */
export function sqliteTransactions(options: SqliteTransactionsOptions): SqliteTransactions {
  checkNames('sqliteTransactions', options, ['file', 'schema', 'timeoutMs'])
  const { file, schema, timeoutMs = 5_000 } = options
  checkWhole('timeoutMs', timeoutMs, 10, 600_000)
  const life = new Lifetime(() => new HeadraceError('sql-failed', `SQLite '${file}' is closed: do not use it after close().`))
  const define = (database: DatabaseSyncInstance): void => {
    database.exec(schema ?? '')
    upgradeScriptedTables(file, database)
  }
  const writer = new SqliteWriter(file, file, { synchronous: 'full', define, life })
  const verbs = new Verbs(file, writer.database)
  // `timeoutMs` is not for the wait behind its own transactions: handlers may take long.
  const own = new Mutex()
  const wait = { gid: null, waitMs: timeoutMs }
  life.atClose(() => writer.close())

  return {
    async transact(run) {
      await life.during(own.acquire(), () => own.release())
      let over = false
      let failed: unknown = null
      try {
        await writer.beginInTurn(wait)
        const handle = writeHandle(async (verb) => {
          if (over) throw new HeadraceError('transaction-closed')
          writer.check()
          // SQLite undoes the whole transaction on some errors: a statement after that would be true at once, and alone.
          if (!writer.database.isTransaction) throw failed
          try {
            return verbs.run(verb)
          } catch (error) {
            failed ??= error
            throw HeadraceError.is(error) ? writer.failed(error) : error
          }
        })
        const result = await run(handle)
        if (failed !== null) throw failed as Error
        life.check()
        writer.commit()
        return result
      } finally {
        over = true
        writer.rollback()
        own.release()
      }
    },
    close: () => life.end(),
  }
}
