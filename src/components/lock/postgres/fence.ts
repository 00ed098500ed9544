/**
 * The fence for PostgreSQL. It refuses a write with an outdated fencing token inside the write's own transaction, even
 * if the writer believes that it still holds the lock.
 *
 * The fence is the first statement of the transaction, and locks the key's row until the transaction ends. So a
 * transaction with an older token cannot run between the fence and the commit, and a transaction with a newer token
 * sees this transaction's writes.
 */
import type { PoolClient } from 'pg'
import { withScopedClient, postgresMethods } from '../../../connections/transaction-scoped-client.ts'
import { isConnectionLost, isRefusedAsReadOnly, sqlState } from '../../../connections/postgres/errors.ts'
import { guardClientErrors, guardPoolErrors } from '../../../connections/postgres/connection-pool.ts'
import { builtInTypes, isPgClient, queryAsText } from '../../../connections/postgres/result-parsing.ts'
import { tableRefusedByPolicy } from '../../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../../connections/postgres/schema.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { commitUnknownError, FencedError, type Fenceable } from '../contract.ts'
import { fenceTables } from '../../../connections/user-tables/fence.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'

/** The part of a `pg` client that the fence uses. */
export interface PostgresFenceClient {
  query(text: string, values?: unknown[]): Promise<{ readonly rows: readonly Record<string, unknown>[] }>
}

/** The SQL that creates the table of fencing tokens. Run it once, in a migration. */
export const postgresFenceSql = scriptsOf(fenceTables).postgres

const raiseTokensSql = `
with asked as (select * from unnest($1::text[], $2::bigint[]) as asked (resource, token) order by resource),
passed as (
  insert into headrace_fence as seen (resource, token) select resource, token from asked
  on conflict (resource) do update set token = excluded.token where seen.token <= excluded.token
  returning resource
)
select resource, token from asked where resource not in (select resource from passed)`

/**
 * This is a separate statement, because `raiseTokensSql` may have waited for another transaction, whose commit is then
 * missing from its snapshot.
 */
const readTokenSql = 'select token from headrace_fence where resource = $1'

/**
 * The server refuses this statement outside a transaction, which helps if the client, such as a pool, reports no
 * transaction status. The table lock is harmless, because `raiseTokensSql` takes the same lock.
 */
const requireTransactionSql = 'lock table headrace_fence in row exclusive mode'

const noTransactionError = (): HeadraceError =>
  new HeadraceError('sql-failed', 'The fence must run inside a transaction: send BEGIN first, and pass that client, not the pool.')

/**
 * Checks the lease's fencing tokens in the current transaction of `client`.
 *
 * ```ts
 * await pgClient.query('begin')
 * try {
 *   await postgresFence(pgClient, lease)
 *   await pgClient.query(`update stock set units = 10 where sku = 'tea'`)
 *   await pgClient.query('commit')
 * } catch (error) {
 *   await pgClient.query('rollback')
 *   throw error
 * }
 * ```
 *
 * Call this function before the transaction reads anything.
 *
 * Throws `FencedError` if a token is older than one that this database has seen. You must then roll back and write
 * nothing.
 */
export async function postgresFence(client: PostgresFenceClient, lease: Fenceable): Promise<void> {
  if (isOutsideTransaction(client)) throw noTransactionError()
  const keys = [...lease.tokens.keys()].sort()
  try {
    if (!('getTransactionStatus' in client)) await client.query(requireTransactionSql)
    const { rows } = await query(client, raiseTokensSql, [keys, keys.map((key) => lease.tokens.get(key))])
    const [refused] = rows
    if (refused === undefined) return
    const { rows: seen } = await query(client, readTokenSql, [refused['resource']])
    throw new FencedError(
      String(refused['resource']),
      Number(refused['token']),
      seen[0] === undefined ? undefined : Number(seen[0]['token']),
    )
  } catch (error) {
    refuseRowSecurity('PostgreSQL', tableRefusedByPolicy(error))
    if (sqlState(error) === '25P01') throw noTransactionError()
    if (sqlState(error) !== '42P01') throw error
    throw new HeadraceError(
      'sql-failed',
      'The table headrace_fence is missing: run postgresFenceSql once, in a migration, or put its schema into the search path.',
    )
  }
}

const query = (client: PostgresFenceClient, text: string, values: unknown[]): ReturnType<PostgresFenceClient['query']> =>
  isPgClient(client) ? queryAsText(client, { text, values, types: builtInTypes }) : client.query(text, values)

const isOutsideTransaction = (client: object): boolean =>
  (client as { getTransactionStatus?: () => string }).getTransactionStatus?.() === 'I'

/**
 * Begins a transaction, checks the lease's fencing tokens, calls `run`, and commits.
 *
 * ```ts
 * await using lease = await locks.acquire('sku:tea')
 * await postgresFenced(pool, lease, async (client) => {
 *   await client.query(`update stock set units = 10 where sku = 'tea'`)
 * })
 * ```
 *
 * If the check or `run` throws, rolls back and rejects with that error.
 *
 * Throws 'sql-failed' if a statement in `run` failed and `run` caught the error. Nothing is written in that case.
 * Throws 'transaction-closed' if `run` ended the transaction itself. Any later statements of `run` are refused. Throws
 * 'transaction-unknown' if the connection is lost during the commit.
 */
export async function postgresFenced<T>(
  pool: { connect(): Promise<PoolClient> },
  lease: Fenceable,
  run: (client: PoolClient) => Promise<T>,
): Promise<T> {
  guardPoolErrors(pool)
  const client = await pool.connect()
  guardClientErrors(client)
  let broken = false
  let isReadOnly = false
  let committing = false
  try {
    await client.query('begin')
    await postgresFence(client, lease)
    const result = await withScopedClient(client, postgresMethods, run, () => isOutsideTransaction(client))
    if (isOutsideTransaction(client)) throw endedEarlyError()
    committing = true
    const { command } = await client.query('commit')
    committing = false
    // In a failed transaction, COMMIT raises no error but rolls the transaction back.
    if (command === 'ROLLBACK') throw rolledBackError()
    return result
  } catch (error) {
    await client.query('rollback').catch(() => {
      broken = true
    })
    isReadOnly = isRefusedAsReadOnly(error)
    // The outcome is unknown only if the connection is lost. A server that refuses a commit keeps the connection open, whatever
    // the error. A pooler that has lost its server closes the connection.
    throw committing && (broken || isConnectionLost(error)) ? commitUnknownError('PostgreSQL', error) : error
  } finally {
    // Discard a read-only connection too. The address may point to a new primary, which only a new connection reaches.
    client.release(broken || isReadOnly)
  }
}

const endedEarlyError = (): HeadraceError =>
  new HeadraceError(
    'transaction-closed',
    'The fenced transaction ended before its COMMIT: one of its statements ended it, such as the COMMIT of a nested transaction. The earlier writes are committed, unless that statement was a ROLLBACK.',
  )

const rolledBackError = (): HeadraceError =>
  new HeadraceError(
    'sql-failed',
    'PostgreSQL has rolled back the fenced transaction: one of its statements failed, and your code caught the error. Rethrow the error, or set a savepoint before a statement that may fail.',
  )
