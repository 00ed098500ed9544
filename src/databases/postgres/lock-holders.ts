/**
 * Finds the transactions that hold the lock that a batch has waited for. A batch stops waiting within milliseconds, so
 * the server's views rarely show the wait. However, the `xmax` column of a locked row identifies the transaction that
 * locked it. These queries take no lock that could block a writer.
 *
 * https://www.postgresql.org/docs/current/view-pg-locks.html
 */
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { Row } from '../contract.ts'
import type { LockedResource, LockHolder } from '../participant-contract.ts'
import { splitTableName } from '../sql/validate-sql-input.ts'

const transactionsMax = 200

/**
 * Lists the transactions that may hold the blocking lock.
 * - $1 is the table name, and $2 is its schema if the statement specified one. Server errors do not include the schema.
 *   If several tables have that name, the query assumes the table that the search path finds. Transactions with locks
 *   on the other tables are reported only as possible blockers.
 * - If $3 is true, every lock on the table counts as blocking, even a reader's lock.
 * - If $1 is null, a transaction is a certain blocker if it locks a whole table of home, or if one of Headrace's
 *   writing sessions in this database is waiting for it.
 *
 * A prepared transaction has no pid. Without pg_read_all_stats, the age and the state of another role's session are
 * null.
 */
const lockHoldersQuery = `with locks as materialized (select * from pg_locks where granted),
blockers as materialized (
  select unnest(pg_blocking_pids(pid)) as pid from pg_stat_activity
  where datname = current_database() and wait_event_type = 'Lock' and wait_event <> 'advisory'
    and starts_with(application_name, 'headrace:') and application_name = current_setting('application_name')),
named as materialized (
  select c.oid, count(*) over () = 1 or pg_table_is_visible(c.oid) as meant from pg_class c join pg_namespace n on n.oid = c.relnamespace
  where c.relname = $1 and c.relkind in ('r', 'p') and coalesce(n.nspname = $2, true)),
lockers as (
  select l.virtualtransaction, l.pid, max(l.relation::regclass::text) filter (where named.meant) as relation,
    bool_or(($3::boolean or l.mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'))
      and case when $1 is null then c.relnamespace = to_regnamespace('headrace') else named.meant end) as whole,
    bool_or(l.mode = 'AccessExclusiveLock' and named.meant) as unreadable
  from locks l join pg_class c on c.oid = l.relation left join named on named.oid = c.oid
  where l.database = (select oid from pg_database where datname = current_database()) and l.pid is distinct from pg_backend_pid()
    and ($3 and named.meant or l.mode not in ('AccessShareLock', 'ShareUpdateExclusiveLock')) and c.relkind in ('r', 'p')
    and (named.oid is not null or $1 is null or l.pid in (select pid from blockers))
  group by 1, 2)
select l.pid::text, l.relation, l.unreadable::text,
  (l.whole or $1 is null and l.pid in (select pid from blockers))::text as sure,
  coalesce(a.usename, p.owner)::text as "user", a.application_name as application, host(a.client_addr) as address, a.state, p.gid,
  (extract(epoch from clock_timestamp() - coalesce(a.xact_start, p.prepared)) * 1000)::bigint::text as age, x.xids
from lockers l
cross join lateral (
  select string_agg(transactionid::text, ' ') as xids from locks where virtualtransaction = l.virtualtransaction) x
left join pg_stat_activity a on a.pid = l.pid
left join pg_prepared_xacts p on l.pid is null and p.transaction::text = any(string_to_array(x.xids, ' '))
order by coalesce(a.xact_start, p.prepared) nulls last
limit ${transactionsMax}`

type LockHolderRow = Readonly<
  Record<'pid' | 'relation' | 'unreadable' | 'sure' | 'user' | 'application' | 'address' | 'state' | 'gid' | 'age' | 'xids', string | null>
>

export async function findLockHolders(
  connection: PostgresConnection,
  { table, row, byReaders = false }: LockedResource,
  deadlineMs: number,
): Promise<LockHolder[]> {
  const query = async (text: string, ...values: (string | null)[]): Promise<readonly Row[]> =>
    (await connection.query(text, values, 'call', deadlineMs)).rows
  const [schema, name] = table == null ? [null, null] : splitTableName(table)
  const lockers = (await query(lockHoldersQuery, name, schema, String(byReaders))) as readonly LockHolderRow[]
  // The server has already quoted the table name, so the name is safe to insert into SQL.
  const relation = lockers.find((locker) => locker.relation !== null)?.relation
  const mayRead = row !== null && relation != null && lockers.every(({ unreadable }) => unreadable !== 'true')
  // The role may lack the privilege to read the table. In that case, the possible lock holders are still reported.
  const rows = mayRead ? await query(`select xmax::text from ${relation} where ctid = $1::tid`, row).catch(() => []) : []
  const rowHolder = lockers.find(({ xids }) => rows.some(({ xmax }) => xids?.split(' ').includes(String(xmax))))
  return lockers.map((locker) => {
    const { pid, sure, user, application, address, state, gid, age } = locker
    const isSure = rowHolder === undefined ? sure === 'true' : locker === rowHolder
    return {
      isSure,
      session: pid === null ? null : Number(pid),
      user,
      application: application || null,
      address,
      state: pid === null ? `prepared${gid === null ? '' : ` as '${gid}'`}` : state,
      transactionMs: age === null ? null : Number(age),
      endedBy: pid === null ? null : `select pg_terminate_backend(${pid})`,
    }
  })
}
