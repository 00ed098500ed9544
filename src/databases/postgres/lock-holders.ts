/**
 * Who holds what a batch has waited for. A batch gives way within milliseconds, so the server
 * seldom sees it wait. But the row itself names the transaction that has locked it: `xmax`.
 * Nothing here takes a lock that a writer could meet.
 *
 * https://www.postgresql.org/docs/current/view-pg-locks.html
 */
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { Row } from '../contract.ts'
import type { LockedResource, LockHolder } from '../participant-contract.ts'

/** Transactions that are looked at, the oldest first. */
const transactionsMax = 200

/**
 * $1 is the table, and $2 its schema where the statement names one. Errors of the server name none. So of several tables
 * with that name, the one that the search path finds is meant, and transactions with locks on the others are only suspects.
 * With $3, every lock on the table is in the way.
 * Without a table, a lock is sure to be in the way if it is on a whole table of home, or a writer of this database waits for it.
 *
 * A prepared transaction has no pid. Without pg_read_all_stats, the age and the state of another role's session are null.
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
  const [name = null, schema = null] = table?.split('.').reverse() ?? []
  const lockers = (await query(lockHoldersQuery, name, schema, String(byReaders))) as readonly LockHolderRow[]
  // The server has quoted the name.
  const relation = lockers.find((locker) => locker.relation !== null)?.relation
  const mayRead = row !== null && relation != null && lockers.every(({ unreadable }) => unreadable !== 'true')
  // A role may lack the right to read it; the others are still known.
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
