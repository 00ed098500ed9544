/**
 * The fence for SQLite. It refuses a write with an outdated fencing token inside the write's own transaction, even if
 * the writer believes that it still holds the lock.
 *
 * The fence works with any synchronous client that has the usual API, such as `node:sqlite` or `better-sqlite3`.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isThenable } from '../../../std/async/thenable.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { FencedError, type Fenceable } from '../contract.ts'
import { fenceTables } from '../../../connections/user-tables/fence.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'

/** The part of a synchronous SQLite client that the fence uses. */
export interface SqliteFenceDatabase {
  exec(text: string): unknown
  prepare(text: string): {
    run(...values: (string | number)[]): { readonly changes: number | bigint }
    get(...values: (string | number)[]): unknown
  }
  /** True while a transaction is open. Provided by `node:sqlite`. */
  readonly isTransaction?: boolean | undefined
  /** True while a transaction is open. Provided by `better-sqlite3`. */
  readonly inTransaction?: boolean | undefined
}

/** The SQL that creates the table of fencing tokens. Run it once. */
export const sqliteFenceSql = scriptsOf(fenceTables).sqlite

const raiseTokenSql =
  'insert into headrace_fence (resource, token) values (?, ?) on conflict (resource) do update set token = excluded.token where headrace_fence.token <= excluded.token returning 1'
const readTokenSql = 'select token from headrace_fence where resource = ?'

/**
 * Checks the lease's fencing tokens in the open transaction.
 *
 * ```ts
 * sqliteFile.exec('begin immediate')
 * try {
 *   sqliteFence(sqliteFile, lease)
 *   sqliteFile.exec(`update stock set units = 10 where sku = 'tea'`)
 *   sqliteFile.exec('commit')
 * } catch (error) {
 *   sqliteFile.exec('rollback')
 *   throw error
 * }
 * ```
 *
 * Call this function before the transaction reads anything.
 *
 * Throws `FencedError` if a token is older than one that this database has seen. You must then roll back and write
 * nothing.
 */
export function sqliteFence(database: SqliteFenceDatabase, lease: Fenceable): void {
  if (isOutsideTransaction(database)) throw new HeadraceError('sql-failed', 'The fence must run inside a transaction: begin one first.')
  try {
    for (const [key, token] of lease.tokens) {
      // Some clients throw in `run` if the connection's last rowid is beyond 2^53.
      if (database.prepare(raiseTokenSql).get(key, token)) continue
      const seen = database.prepare(readTokenSql).get(key) as { token: number } | undefined
      throw new FencedError(key, token, seen?.token)
    }
  } catch (error) {
    if (!/no such table: (main\.)?headrace_fence/.test(errorMessage(error))) throw error
    throw new HeadraceError('sql-failed', 'The table headrace_fence is missing: run sqliteFenceSql once.')
  }
}

/**
 * Begins a transaction, checks the lease's fencing tokens, calls `run`, and commits.
 *
 * ```ts
 * await using lease = await locks.acquire('sku:tea')
 * sqliteFenced(sqliteFile, lease, (database) => {
 *   database.exec(`update stock set units = 10 where sku = 'tea'`)
 * })
 * ```
 *
 * If the check or `run` throws, rolls back and rethrows that error.
 *
 * Throws 'transaction-closed' if the transaction ended before its commit. For example, this happens if an `insert or
 * rollback` fails and `run` catches the error.
 */
export function sqliteFenced<T, Database extends SqliteFenceDatabase>(
  database: Database,
  lease: Fenceable,
  run: (database: Database) => T,
): T {
  database.exec('begin immediate')
  try {
    sqliteFence(database, lease)
    const result = run(database)
    if (isOutsideTransaction(database))
      throw new HeadraceError(
        'transaction-closed',
        'The fenced transaction ended before its commit. Either one of its statements committed it, or SQLite rolled it back because of an error that your code caught. Rethrow such an error. In both cases, the later writes were made without the fence.',
      )
    if (isThenable(result))
      throw new HeadraceError(
        'sql-failed',
        'A function that runs under the SQLite fence must not be asynchronous: the transaction would end before the function finishes.',
      )
    database.exec('commit')
    return result
  } catch (error) {
    try {
      database.exec('rollback')
    } catch {
      // SQLite has already rolled the transaction back, as it does when the disk is full. The original error contains the cause.
    }
    throw error
  }
}

const isOutsideTransaction = ({ isTransaction, inTransaction }: SqliteFenceDatabase): boolean =>
  isTransaction === false || inTransaction === false
