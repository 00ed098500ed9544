/** Waits for prepared transactions. SQL cannot ask for the lock on a transaction, so the statement polls. */
import type { TableSchema } from '../../table-contract.ts'

const start = 'do $$ declare awaited xid[]'

export const isPreparedWait = (sql: string): boolean => sql.startsWith(start)

/** A lock without a process belongs to a prepared transaction. */
const writersOf = (
  oids: readonly string[],
): string => `array(select own.transactionid from pg_locks own join pg_locks held using (virtualtransaction)
  where own.pid is null and held.pid is null and held.mode = 'RowExclusiveLock' and held.relation in (${oids.join()}))`

/** See `TableCatalog.awaitPrepared`. A view, a trigger or a policy may use any table. */
export function awaitPreparedSql(tables: readonly TableSchema[]): string {
  const oids = tables.map(({ identity }) => identity).sort()
  const isPlain = tables.every(({ sideEffects }) => sideEffects === null)
  return `${start} := array(select transaction from pg_prepared_xacts where database = current_database());
  deadline timestamptz := clock_timestamp() + nullif(current_setting('lock_timeout')::interval, '0');
begin
  ${isPlain ? `if cardinality(awaited) > 0 then awaited := ${writersOf(oids)}; end if;` : ''}
  while cardinality(awaited) > 0 loop
    if clock_timestamp() > deadline then
      raise lock_not_available using message = format('the prepared transaction %s has not ended', awaited[1]);
    end if;
    perform pg_sleep(0.001);
    awaited := array(select transaction from pg_prepared_xacts where transaction = any(awaited));
  end loop;
end $$`
}
