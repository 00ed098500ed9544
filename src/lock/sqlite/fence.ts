/**
 * The fence in SQLite: a write under an old token is refused in the same
 * transaction, whatever its writer believes about its lock.
 *
 * Works with any synchronous client of the usual form: `node:sqlite`,
 * `@photostructure/sqlite`, `better-sqlite3`.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { FencedError, type Fenceable } from '../contract.ts'
import { fenceTables } from '../../connections/user-tables/fence.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'

/** The part of a synchronous SQLite client that is used here. */
export interface SqliteFenceDatabase {
  exec(text: string): unknown
  prepare(text: string): {
    run(...values: (string | number)[]): { readonly changes: number | bigint }
    get(...values: (string | number)[]): unknown
  }
  /** `node:sqlite` and `@photostructure/sqlite`. */
  readonly isTransaction?: boolean | undefined
  /** `better-sqlite3`. */
  readonly inTransaction?: boolean | undefined
}

/** The table of the fence; run it once. */
export const sqliteFenceSql = scriptsOf(fenceTables).sqlite

const raiseTokenSql =
  'insert into headrace_fence (resource, token) values (?, ?) on conflict (resource) do update set token = excluded.token where headrace_fence.token <= excluded.token'
const readTokenSql = 'select token from headrace_fence where resource = ?'

/**
 * Refuses the transaction that is open when a token of the lease is older than
 * one that this file has seen. Call it first, before anything is read.
 *
 * Throws `FencedError`: roll back, nothing may be written.
 */
export function sqliteFence(database: SqliteFenceDatabase, lease: Fenceable): void {
  if (isOutsideTransaction(database)) throw new HeadraceError('sql-failed', 'The fence must run inside a transaction: begin one first.')
  try {
    for (const [key, token] of lease.tokens) {
      if (Number(database.prepare(raiseTokenSql).run(key, token).changes) === 1) continue
      const seen = database.prepare(readTokenSql).get(key) as { token: number } | undefined
      throw new FencedError(key, token, seen?.token)
    }
  } catch (error) {
    if (!/no such table: (main\.)?headrace_fence/.test(errorMessage(error))) throw error
    throw new HeadraceError('sql-failed', 'The table headrace_fence is missing: run sqliteFenceSql once.')
  }
}

/**
 * Runs `run` in a transaction that begins with the fence, and commits it.
 * Rolls back, and throws the error, when the fence or `run` throws.
 *
 * Throws 'transaction-closed' when the transaction ended before its commit, as
 * `insert or rollback` ends it, though `run` caught the error.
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
      // SQLite has undone the transaction itself, as it does when the disk is full. Why is in the first error.
    }
    throw error
  }
}

const isOutsideTransaction = ({ isTransaction, inTransaction }: SqliteFenceDatabase): boolean =>
  isTransaction === false || inTransaction === false
