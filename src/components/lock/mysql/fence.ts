/**
 * The fence for MySQL and MariaDB. It refuses a write with an outdated fencing token inside the write's own
 * transaction, even if the writer believes that it still holds the lock.
 *
 * The fence is the first statement of the transaction, and locks the key's row until the transaction ends. The fence
 * inserts without reading first, because reading a missing row would take a gap lock, and the first two writers would
 * block each other. The response returns the highest token as the insert id, because the meaning of the affected-row
 * count depends on the settings.
 *
 * The key is stored as bytes. Under most collations, a text column would treat `a` and `A`, or `e` and `é`, as the same
 * key.
 */
import { withScopedClient, mysqlMethods } from '../../../connections/transaction-scoped-client.ts'
import { errno, errnoOf, isReadOnly, mayHaveCommitted } from '../../../connections/mysql/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { commitUnknownError, FencedError, type Fenceable } from '../contract.ts'
import { fenceTables } from '../../../connections/user-tables/fence.ts'
import { scriptsOf } from '../../../connections/migration-scripts.ts'

/** The part of a `mysql2/promise` connection that the fence uses. */
export interface MysqlFenceConnection {
  query(text: string, values?: unknown): Promise<[unknown, ...unknown[]]>
}

export interface MysqlFencePool<Connection extends MysqlFenceConnection> {
  getConnection(): Promise<Connection & { release(): void; destroy(): void }>
}

/** The SQL that creates the table of fencing tokens. Run it once, in a migration. */
export const mysqlFenceSql = scriptsOf(fenceTables).mysql

const raiseTokenSql =
  'INSERT INTO headrace_fence (resource, token) VALUES (?, ?) ON DUPLICATE KEY UPDATE token = LAST_INSERT_ID(GREATEST(token, VALUES(token)))'

/**
 * Checks the lease's fencing tokens in the current transaction of `connection`.
 *
 * ```ts
 * await connection.beginTransaction()
 * try {
 *   await mysqlFence(connection, lease)
 *   await connection.query(`update stock set units = 10 where sku = 'tea'`)
 *   await connection.commit()
 * } catch (error) {
 *   await connection.rollback()
 *   throw error
 * }
 * ```
 *
 * Call this function after BEGIN, and before the transaction reads anything. Outside a transaction, the fence would
 * protect nothing, so the call throws 'sql-failed'.
 *
 * Throws `FencedError` if a token is older than one that this database has seen. You must then roll back and write
 * nothing.
 */
export async function mysqlFence(connection: MysqlFenceConnection, lease: Fenceable): Promise<void> {
  try {
    for (const key of [...lease.tokens.keys()].sort()) {
      const token = lease.tokens.get(key) as number
      const [result] = await connection.query(raiseTokenSql, [Buffer.from(key), token])
      if (isOutsideTransaction(result))
        throw new HeadraceError(
          'sql-failed',
          'The fence must run inside a transaction: send BEGIN first, and pass that connection, not the pool.',
        )
      const highest = Number((result as { insertId: number | string }).insertId)
      // `insertId` is 0 on the first write for a key, because no row with a token existed yet.
      if (highest !== token && highest !== 0) throw new FencedError(key, token, highest)
    }
  } catch (error) {
    if (errnoOf(error) !== errno.noSuchTable) throw error
    throw new HeadraceError('sql-failed', 'The table headrace_fence is missing: run mysqlFenceSql once, in a migration.')
  }
}

/**
 * Begins a transaction, checks the lease's fencing tokens, calls `run`, and commits.
 *
 * ```ts
 * await using lease = await locks.acquire('sku:tea')
 * await mysqlFenced(mysqlPool, lease, async (connection) => {
 *   await connection.query(`update stock set units = 10 where sku = 'tea'`)
 * })
 * ```
 *
 * If the check or `run` throws, rolls back and rejects with that error.
 *
 * Throws 'transaction-closed' if the transaction ended before its commit, either because `run` caught a deadlock error
 * or because a statement in `run` committed. Throws 'transaction-unknown' if the connection is lost during the commit.
 */
export async function mysqlFenced<T, Connection extends MysqlFenceConnection>(
  pool: MysqlFencePool<Connection>,
  lease: Fenceable,
  run: (connection: Connection) => Promise<T>,
): Promise<T> {
  const connection = await pool.getConnection()
  let broken = false
  let mustRestoreAutocommit = false
  let committing = false
  const control = async (text: string): Promise<unknown> => {
    try {
      return (await connection.query(text))[0]
    } catch (error) {
      broken = true
      throw error
    }
  }
  try {
    mustRestoreAutocommit = await begin(connection, control)
    // Set the savepoint before the fence locks its row, so that other writers do not wait for this round trip.
    await control(`SAVEPOINT ${savepointName}`)
    await mysqlFence(connection, lease)
    const result = await withScopedClient(connection, mysqlMethods, run)
    await assertTransactionOpen(connection)
    committing = true
    await connection.query(mustRestoreAutocommit ? enableAutocommitSql : 'COMMIT')
    mustRestoreAutocommit = false
    return result
  } catch (error) {
    await control('ROLLBACK').catch(noop)
    const isUnknown = committing && (broken || mayHaveCommitted(error))
    // Discard a read-only connection. After a failover, only a new connection reaches the address's new server.
    broken ||= isReadOnly(error)
    throw isUnknown ? commitUnknownError('MySQL', error) : error
  } finally {
    if (mustRestoreAutocommit && !broken) await control(enableAutocommitSql).catch(noop)
    if (broken) connection.destroy()
    else connection.release()
  }
}

const noop = (): void => {}

/** The sessions that had autocommit onwhen this module first used them. */
const autocommitSessions = new WeakSet<object>()

/** The session status flags that the server sends with each response. */
const inTransactionFlag = 1
const autocommitFlag = 2
const statusOf = (result: unknown): number => (result as { serverStatus?: number } | undefined)?.serverStatus ?? autocommitFlag
/** A response without status flags proves nothing, so the result is then false. */
const isOutsideTransaction = (result: unknown): boolean =>
  'serverStatus' in Object(result) && (statusOf(result) & (inTransactionFlag | autocommitFlag)) === autocommitFlag

/**
 * Begins a transaction, and returns true if the session normally has autocommit on. In that case, autocommit is
 * switched off until the end, so that statements that run after an unexpected rollback are rolled back too. Switching
 * autocommit off implicitly begins a transaction.
 */
async function begin(connection: MysqlFenceConnection, control: (text: string) => Promise<unknown>): Promise<boolean> {
  // The pool creates a new wrapper for each checkout, so use the underlying connection to identify the session.
  const session = (connection as { connection?: object }).connection ?? connection
  if (autocommitSessions.has(session)) {
    // If an earlier user of the session left a transaction open, START TRANSACTION ends it, as on any other session.
    if ((statusOf(await control(disableAutocommitSql)) & inTransactionFlag) !== 0) await control('START TRANSACTION')
    return true
  }
  if ((statusOf(await control('START TRANSACTION')) & autocommitFlag) === 0) return false
  autocommitSessions.add(session)
  await control(disableAutocommitSql)
  return true
}

const disableAutocommitSql = 'SET autocommit = 0'
/** Switching autocommit on also commits the open transaction. */
const enableAutocommitSql = 'SET autocommit = 1'

/** The savepoint disappears when its transaction ends, so a missing savepoint shows that the transaction ended early. */
const savepointName = 'headrace_fence'

async function assertTransactionOpen(connection: MysqlFenceConnection): Promise<void> {
  await connection.query(`RELEASE SAVEPOINT ${savepointName}`).catch((error: unknown) => {
    if (errnoOf(error) !== errno.savepointMissing) throw error
    throw new HeadraceError(
      'transaction-closed',
      'The fenced transaction ended before its COMMIT. There are two possible causes. If MySQL rolled the transaction back because of a deadlock and your code caught the error, rethrow that error and retry the whole transaction. If a statement committed the transaction, such as START TRANSACTION or ALTER TABLE, the earlier writes are committed and the rest is rolled back.',
    )
  })
}
