/** Tells whether FOR UPDATE locks the rows of a view. The server refuses most views that it cannot lock, but silently skips some. */
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'

/**
 * Finds a UNION ALL, a CTE, or a function in FROM that may read a table, in the view `$1` or in a view that it reads. It
 * searches the parsed form of the views.
 */
const unlockedPartsQuery = `with recursive rules (oid) as (
  select oid from pg_rewrite where ev_class = to_regclass($1) and ev_type = '1'
  union select r.oid from rules join pg_depend on classid = 'pg_rewrite'::regclass and objid = rules.oid and refclassid = 'pg_class'::regclass
    join pg_rewrite r on ev_class = refobjid and ev_type = '1')
select 1 from rules join pg_rewrite using (oid) where ev_action::text ~ '[{](SETOPERATIONSTMT|COMMONTABLEEXPR) '
  or ev_action::text ~ '[{](RANGETBLFUNCTION|TABLEFUNC) ' and (ev_action::text like '%{SUBLINK %' or exists (select from pg_depend
    where classid = 'pg_rewrite'::regclass and objid = rules.oid and refclassid = 'pg_proc'::regclass))`

/** `view` must be quoted. The query also locks the view, so that it cannot be replaced until the transaction ends. */
export async function locksRowsOf(view: string, connection: PostgresConnection, deadlineMs: number): Promise<boolean> {
  const query = `${unlockedPartsQuery} union all select 1 from ${view} where false`
  return (await connection.query(query, [view], 'statement', deadlineMs)).rowCount === 0
}
