/**
 * The fence in PostgreSQL: a write under an old token is refused in the same
 * transaction, whatever its writer believes about its lock.
 *
 * The fence is the first statement of the transaction. It keeps the row of the
 * key until the end, so a transaction under an older token cannot slip in
 * between the fence and the commit, and one under a newer token reads what this
 * one wrote.
 */
import type { PoolClient } from 'pg'
import { withScopedClient, postgresMethods } from '../../connections/scoped-client.ts'
import { isConnectionLost, isRefusedAsReadOnly, sqlState } from '../../connections/postgres/errors.ts'
import { guardClientErrors, guardPoolErrors } from '../../connections/postgres/pool.ts'
import { tableRefusedByPolicy } from '../../connections/postgres/row-security.ts'
import { refuseRowSecurity } from '../../connections/postgres/schema.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { commitUnknownError, FencedError, type Fenceable } from '../contract.ts'
import { fenceTables } from '../../connections/user-tables/fence.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'

/** The part of a `pg` client that is used here. */
export interface PostgresFenceClient {
  query(text: string, values?: unknown[]): Promise<{ readonly rows: readonly Record<string, unknown>[] }>
}

/** The table of the fence; run it once, in a migration. */
export const postgresFenceSql = scriptsOf(fenceTables).postgres

const raiseTokensSql = `
with asked as (select * from unnest($1::text[], $2::bigint[]) as asked (resource, token) order by resource),
passed as (
  insert into headrace_fence as seen (resource, token) select resource, token from asked
  on conflict (resource) do update set token = excluded.token where seen.token <= excluded.token
  returning resource
)
select resource, token from asked where resource not in (select resource from passed)`

/** A statement of its own: the one above may not see what it had to wait for. */
const readTokenSql = 'select token from headrace_fence where resource = $1'

/** For a client that does not tell its status, such as a pool: the server refuses this outside of a transaction. `raiseTokensSql` takes the same lock. */
const requireTransactionSql = 'lock table headrace_fence in row exclusive mode'

const noTransactionError = (): HeadraceError =>
  new HeadraceError('sql-failed', 'The fence must run inside a transaction: send BEGIN first, and pass that client, not the pool.')

/**
 * Refuses the transaction that `client` is in when a token of the lease is older
 * than one that this database has seen. Call it first, before anything is read.
 *
 * Throws `FencedError`: roll back, nothing may be written.
 */
export async function postgresFence(client: PostgresFenceClient, lease: Fenceable): Promise<void> {
  if (isOutsideTransaction(client)) throw noTransactionError()
  const keys = [...lease.tokens.keys()].sort()
  try {
    if (!('getTransactionStatus' in client)) await client.query(requireTransactionSql)
    const { rows } = await client.query(raiseTokensSql, [keys, keys.map((key) => lease.tokens.get(key))])
    const [refused] = rows
    if (refused === undefined) return
    const { rows: seen } = await client.query(readTokenSql, [refused['resource']])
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

/** As the server said with its last answer. */
const isOutsideTransaction = (client: object): boolean =>
  (client as { getTransactionStatus?: () => string }).getTransactionStatus?.() === 'I'

/**
 * Runs `run` in a transaction that begins with the fence, and commits it.
 * Rolls back, and rejects with the error, when the fence or `run` throws.
 *
 * Throws 'sql-failed' when a statement of `run` failed, though `run` caught that:
 * nothing is written. Throws 'transaction-closed' when `run` ended the transaction
 * itself: what comes after that is refused. Throws 'transaction-unknown' when the
 * connection is lost at the commit.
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
    // COMMIT succeeds in a transaction that has failed, and undoes it.
    if (command === 'ROLLBACK') throw rolledBackError()
    return result
  } catch (error) {
    await client.query('rollback').catch(() => {
      broken = true
    })
    isReadOnly = isRefusedAsReadOnly(error)
    // A server that refuses to commit goes on, whatever the error; a pooler that has lost its server does not.
    throw committing && (broken || isConnectionLost(error)) ? commitUnknownError('PostgreSQL', error) : error
  } finally {
    // The address may lead to a new primary by now, and only a new connection gets there.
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
