/** Waits for prepared transactions. SQL cannot ask for the lock on a transaction, so the statement polls. */
import type { TableSchema } from '../../table-contract.ts'

const start = 'do $$ declare awaited xid[]'

export const isPreparedWait = (sql: string): boolean => sql.startsWith(start)

/** A lock without a process belongs to a prepared transaction. */
function writersOf(tables: readonly TableSchema[]): string {
  const oids = tables.flatMap(({ identity, descendants = [] }) => [identity, ...descendants]).sort()
  return `array(select own.transactionid from pg_locks own join pg_locks held using (virtualtransaction)
    where own.pid is null and held.pid is null and held.mode = 'RowExclusiveLock' and own.transactionid = any(awaited)
      and (held.relation in (${oids}) or held.relation in (select confrelid from pg_constraint where conrelid in (${oids}))))`
}

/** See `TableCatalog.awaitPrepared`. */
export function awaitPreparedSql(tables: readonly TableSchema[] | null): string {
  return `${start} := array(select transaction from pg_prepared_xacts where database = current_database());
  deadline timestamptz := clock_timestamp() + nullif(current_setting('lock_timeout')::interval, '0');
begin
  ${tables === null ? '' : `if cardinality(awaited) > 0 then awaited := ${writersOf(tables)}; end if;`}
  while cardinality(awaited) > 0 loop
    if clock_timestamp() > deadline then
      raise lock_not_available using message = format('the prepared transaction %s has not ended', awaited[1]);
    end if;
    perform pg_sleep(0.001);
    awaited := array(select transaction from pg_prepared_xacts where transaction = any(awaited));
  end loop;
end $$`
}
