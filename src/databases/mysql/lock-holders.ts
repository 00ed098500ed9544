/**
 * Who may hold what a batch has waited for. The server names a holder only while somebody
 * waits, and a batch gives way at once. So these are the transactions that have locked any
 * rows, in sessions that have not chosen another database. It takes the right PROCESS.
 */
import type { Connection } from '../../connections/mysql/connection.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import type { LockHolder } from '../participant-contract.ts'

/** Transactions that are looked at, the oldest first. */
const transactionsMax = 200

/** `trx_started` is in the time zone of the server's machine, and in whole seconds: the age is never told too high. */
const lockHoldersQuery = `select t.trx_mysql_thread_id as id, p.user, p.host, p.command,
  greatest(0, timestampdiff(second, t.trx_started, convert_tz(now(), @@session.time_zone, 'SYSTEM')) - 1) as age
from information_schema.innodb_trx t left join information_schema.processlist p on p.id = t.trx_mysql_thread_id
where t.trx_rows_locked + t.trx_rows_modified > 0 and t.trx_state <> 'LOCK WAIT'
  and (p.db is null or cast(p.db as binary) = cast(database() as binary))
order by t.trx_started limit ${transactionsMax}`

export async function findLockHolders(connection: Connection, timeoutMs: number): Promise<LockHolder[]> {
  const [result] = await connection.run(lockHoldersQuery, { timeoutMs, shape: 'the transactions that hold rows' })
  return rowsOf(result).map(({ id, user, host, command, age }) => {
    const session = Number(id) || null
    return {
      isSure: false,
      session,
      user: user == null ? null : String(user),
      application: null,
      address: host == null ? null : String(host),
      state: session === null ? 'prepared' : command === 'Sleep' ? 'idle in transaction' : 'active',
      transactionMs: Number(age) * 1_000,
      endedBy: session === null ? null : `kill ${session}`,
    }
  })
}
