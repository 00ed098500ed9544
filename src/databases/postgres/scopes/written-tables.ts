/** Finds out what a transaction has written, from the locks that it holds. The lock on a dropped table has no row in `pg_class`. */
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import { readHasEffectsSql } from './trigger-summary.ts'

const ownLocks = "select from pg_locks left join pg_class c on c.oid = relation where pid = pg_backend_pid() and locktype = 'relation'"
const isWriteLock = "mode not in ('AccessShareLock', 'RowShareLock', 'SIReadLock')"

/**
 * Tells whether the transaction may have written. Its transaction id cannot tell, because a row lock assigns one too. Some
 * effects leave no write lock, so a read also counts if a policy has effects, or if a view may run a volatile function.
 */
export const hasWrittenPart: PipelineStatement = {
  text: String.raw`select exists (${ownLocks} and case
      when ${isWriteLock} then coalesce(relname, '') !~ '^headrace_epoch'
      when relrowsecurity then ${readHasEffectsSql}
      when relkind = 'v' and c.oid >= 16384 then exists (select from pg_rewrite, regexp_matches(ev_action::text, ':(?:op)?funcid (\d+)', 'g') as id
        where ev_class = c.oid and (select provolatile = 'v' or provolatile = 's' and p.oid >= 16384 from pg_proc p where p.oid = id[1]::oid)) end) as has_written`,
  values: [],
  cacheable: true,
  rows: true,
}

/**
 * Fails if the transaction has written a temporary table, or if the session has any temporary object. Only a commit runs such a table's ON COMMIT action, and the
 * catalog does not show the action. So in a batch, one command's rows would reach the next command.
 */
export const temporaryTablesGuard: PipelineStatement = {
  text: `select (case when pg_my_temp_schema() = 0 then '1' when exists (${ownLocks} and ${isWriteLock} and coalesce(relpersistence, 't') = 't')
    or exists (select from pg_depend where refclassid = 'pg_namespace'::regclass and refobjid = pg_my_temp_schema())
    then 'a command that writes a temporary table must commit alone' else '1' end)::int`,
  values: [],
  cacheable: true,
  rows: false,
}
