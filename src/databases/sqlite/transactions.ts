/**
 * Transactions on a SQLite file of the user's own, for handlers of a queue:
 * the verbs of databases/contract.ts, one transaction at a time.
 *
 * Not for a database of an app: there home decides (`src/home`).
 */
import { checkWhole } from '../../std/bounds.ts'
import type { Database } from '../contract.ts'
import { HeadraceError } from '../../std/errors.ts'
import { Lifetime } from '../../std/lifetime.ts'
import { Mutex } from '../../std/mutex.ts'
import { fieldOf, isError } from '../../std/thrown.ts'
import { openDatabase } from '../../connections/sqlite.ts'
import { retryWhileBusy } from '../../connections/sqlite-busy.ts'
import { sqliteError } from '../../connections/sqlite-errors.ts'
import { writeHandle } from './handle.ts'
import { Verbs } from './verbs.ts'

export interface SqliteTransactionsOptions {
  /** Path of the file; it is made when it is missing, its folder is not. */
  readonly file: string
  /** SQL that makes the tables, run at the start: write it so that a second run changes nothing. */
  readonly schema?: string
  /** Longest wait for other processes that write, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number
}

export interface SqliteTransactions {
  /** Runs one transaction and commits it with `synchronous=FULL`; rolls back when `run`, or a statement in it, fails. */
  transact<T>(run: (database: Database) => Promise<T>): Promise<T>
  /** Undoes the transaction that is open. That one, those that wait and later ones fail with 'sql-failed'. */
  close(): void
}

const busyMs = 5

/** Opens a file for transactions. Throws 'data-unreadable' and 'sql-failed'. */
export function sqliteTransactions({ file, schema, timeoutMs = 5_000 }: SqliteTransactionsOptions): SqliteTransactions {
  checkWhole('timeoutMs', timeoutMs, 10, 600_000)
  const turn = new Mutex()
  const database = openDatabase(file, file, { synchronous: 'full', busyTimeoutMs: busyMs, schema: schema ?? '' })
  const verbs = new Verbs(file, database)
  const life = new Lifetime(() => new HeadraceError('sql-failed', `SQLite '${file}' is closed: do not use it after close().`))
  const rollBack = (): void => {
    try {
      if (database.isOpen && database.isTransaction) database.exec('rollback')
    } catch {
      // What made it necessary is the error to tell. The next BEGIN fails, and tries again.
    }
  }
  life.atClose(() => {
    // Closed with its transaction open, the driver would keep the lock.
    rollBack()
    database.close()
  })

  return {
    async transact(run) {
      await life.during(turn.acquire(), () => turn.release())
      let over = false
      let failed: unknown = null
      try {
        await retryWhileBusy(file, performance.now() + timeoutMs, () => {
          life.check()
          database.exec('begin immediate')
        })
        const handle = writeHandle(async (verb) => {
          if (over) throw new HeadraceError('transaction-closed')
          life.check()
          // SQLite undoes the whole transaction on some errors: a statement after that would be true at once, and alone.
          if (!database.isTransaction) throw failed
          try {
            return verbs.run(verb)
          } catch (error) {
            failed ??= error
            throw error
          }
        })
        const result = await run(handle)
        if (failed !== null) throw failed as Error
        life.check()
        database.exec('commit')
        return result
      } catch (error) {
        rollBack()
        throw HeadraceError.is(error) || !isSqlite(error) ? error : sqliteError(file, error)
      } finally {
        over = true
        turn.release()
      }
    },
    close: () => life.end(),
  }
}

const isSqlite = (error: unknown): boolean => isError(error) && fieldOf(error, 'sqliteExtendedCode') !== undefined
