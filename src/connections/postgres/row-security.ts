/**
 * Checks row-level security on the tables that users create for the inbox, outbox, fence, barrier and saga log. These
 * tables are found through the search path, and may have the user's own policies, for example to separate tenants. So
 * Headrace refuses only configurations that cannot work.
 */
import { fieldOf } from '../../std/errors/thrown-values.ts'

/**
 * Returns a query for the tables in which no policy lets the current account see any row. The query returns one row,
 * whose `hidden` column is the input for `refuseRowSecurity`.
 */
export const inaccessibleTablesSql = (tables: readonly string[]): string =>
  `select string_agg(c.oid::regclass::text, ', ' order by c.relname) as hidden from pg_class c
where c.oid in (${tables.map((table) => `to_regclass('${table}')`).join(', ')}) and row_security_active(c.oid) and not exists (
  select from pg_policy p, unnest(p.polroles) as role where p.polrelid = c.oid and p.polpermissive and p.polcmd in ('*', 'r')
  and case role when 0 then true else pg_has_role(role, 'usage') end)`

const componentTables = /\b(?:headrace_(?:queue_\w+|lock\w*|fence)|message_(?:in|out)box(?:_owner)?|saga_(?:run|record|owner|barrier))\b/

/** Returns the Headrace table in which a policy rejected a row, or null for other errors. Works in any server language. */
export function tableRefusedByPolicy(error: unknown): string | null {
  if (fieldOf(error, 'code') !== '42501' || fieldOf(error, 'routine') !== 'ExecWithCheckOptions') return null
  return componentTables.exec(String(fieldOf(error, 'message')))?.[0] ?? null
}
