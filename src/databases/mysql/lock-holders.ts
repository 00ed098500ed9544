/**
 * Finds the transactions that may hold a lock that a batch waited for. The server identifies the holder only while a
 * statement is waiting, and a batch backs off immediately. So the result lists all transactions that have locked any
 * rows, except in sessions that have selected another database. The query requires the PROCESS privilege.
 */
import type { Connection } from '../../connections/mysql/connection.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import type { LockHolder } from '../participant-contract.ts'

const transactionsMax = 200

/** `trx_started` is in the machine's time zone and has whole seconds. One second is subtracted to never overstate the age. */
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
