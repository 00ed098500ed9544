/**
 * The fence in MySQL and MariaDB: a write under an old token is refused in the
 * same transaction, whatever its writer believes about its lock.
 *
 * The fence is the first statement of the transaction: it keeps the row of the
 * key until the end. It inserts first, since reading a row that is missing would
 * lock the gap, and two first writers would block each other. The highest token
 * comes with the answer, as the id of the row: the count of changed rows says
 * different things on different settings.
 *
 * The key is stored as bytes. A text column would take `a` and `A`, or `e` and
 * `é`, for one key under most collations.
 */
import { withScopedClient, mysqlMethods } from '../../connections/scoped-client.ts'
import { errno, errnoOf, isReadOnly, mayHaveCommitted } from '../../connections/mysql/errors.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { commitUnknownError, FencedError, type Fenceable } from '../contract.ts'
import { fenceTables } from '../../connections/user-tables/fence.ts'
import { scriptsOf } from '../../connections/migration-scripts.ts'

/** The part of a `mysql2/promise` connection that is used here. */
export interface MysqlFenceConnection {
  query(text: string, values?: unknown): Promise<[unknown, ...unknown[]]>
}

export interface MysqlFencePool<Connection extends MysqlFenceConnection> {
  getConnection(): Promise<Connection & { release(): void; destroy(): void }>
}

/** The table of the fence; run it once, in a migration. */
export const mysqlFenceSql = scriptsOf(fenceTables).mysql

const raiseTokenSql =
  'INSERT INTO headrace_fence (resource, token) VALUES (?, ?) ON DUPLICATE KEY UPDATE token = LAST_INSERT_ID(GREATEST(token, VALUES(token)))'

/**
 * Refuses the transaction that `connection` is in when a token of the lease is
 * older than one that this database has seen. Call it first, before anything is
 * read, and after BEGIN: outside of a transaction it would hold nothing ('sql-failed').
 *
 * Throws `FencedError`: roll back, nothing may be written.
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
      // 0 for the first write of all: there was no row to take a token from.
      if (highest !== token && highest !== 0) throw new FencedError(key, token, highest)
    }
  } catch (error) {
    if (errnoOf(error) !== errno.noSuchTable) throw error
    throw new HeadraceError('sql-failed', 'The table headrace_fence is missing: run mysqlFenceSql once, in a migration.')
  }
}

/**
 * Runs `run` in a transaction that begins with the fence, and commits it.
 * Rolls back, and rejects with the error, when the fence or `run` throws.
 *
 * Throws 'transaction-closed' when the transaction ended before its commit: by a
 * deadlock whose error `run` caught, or by a statement of `run` that commits.
 * Throws 'transaction-unknown' when the connection is lost at the commit.
 */
export async function mysqlFenced<T, Connection extends MysqlFenceConnection>(
  pool: MysqlFencePool<Connection>,
  lease: Fenceable,
  run: (connection: Connection) => Promise<T>,
): Promise<T> {
  const connection = await pool.getConnection()
  let broken = false
  /** Whether the session has to commit by itself again. */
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
    // Before the fence, so that nobody waits for it.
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
    // After a failover the address may lead to another server, and only a new connection gets there.
    broken ||= isReadOnly(error)
    throw isUnknown ? commitUnknownError('MySQL', error) : error
  } finally {
    if (mustRestoreAutocommit && !broken) await control(enableAutocommitSql).catch(noop)
    if (broken) connection.destroy()
    else connection.release()
  }
}

const noop = (): void => {}

/** Sessions whose statements commit by themselves outside of a transaction, as the server said when they were first used here. */
const autocommitSessions = new WeakSet<object>()

/** What the server says of the session with each answer. */
const inTransactionFlag = 1
const autocommitFlag = 2
const statusOf = (result: unknown): number => (result as { serverStatus?: number } | undefined)?.serverStatus ?? autocommitFlag
/** An answer without a status proves nothing. */
const isOutsideTransaction = (result: unknown): boolean =>
  'serverStatus' in Object(result) && (statusOf(result) & (inTransactionFlag | autocommitFlag)) === autocommitFlag

/**
 * Begins a transaction. Answers whether statements of the session else commit by
 * themselves: then that is off until the end, so that what runs after the transaction
 * was undone is undone as well. To turn it off begins a transaction by itself.
 */
async function begin(connection: MysqlFenceConnection, control: (text: string) => Promise<unknown>): Promise<boolean> {
  // The pool wraps the session anew each time.
  const session = (connection as { connection?: object }).connection ?? connection
  if (autocommitSessions.has(session)) {
    // One that somebody has left open is ended, as ever.
    if ((statusOf(await control(disableAutocommitSql)) & inTransactionFlag) !== 0) await control('START TRANSACTION')
    return true
  }
  if ((statusOf(await control('START TRANSACTION')) & autocommitFlag) === 0) return false
  autocommitSessions.add(session)
  await control(disableAutocommitSql)
  return true
}

const disableAutocommitSql = 'SET autocommit = 0'
/** Commits what is open, too. */
const enableAutocommitSql = 'SET autocommit = 1'

/** A savepoint goes with its transaction. */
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
