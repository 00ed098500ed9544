/**
 * Row-level security on the tables that users make for inbox, outbox, fence, barrier and saga log. These are
 * found by the search path, and may have policies of the user's, as for tenants: only what cannot work is refused.
 */
import { fieldOf } from '../../std/errors/thrown.ts'

/** One row with `hidden`, for `refuseRowSecurity`: those of the tables in which no policy shows this account any row. */
export const inaccessibleTablesSql = (tables: readonly string[]): string =>
  `select string_agg(c.oid::regclass::text, ', ' order by c.relname) as hidden from pg_class c
where c.oid in (${tables.map((table) => `to_regclass('${table}')`).join(', ')}) and row_security_active(c.oid) and not exists (
  select from pg_policy p, unnest(p.polroles) as role where p.polrelid = c.oid and p.polpermissive and p.polcmd in ('*', 'r')
  and case role when 0 then true else pg_has_role(role, 'usage') end)`

const componentTables = /\b(?:headrace_(?:queue_\w+|lock\w*|fence)|message_(?:in|out)box(?:_owner)?|saga_(?:run|record|owner|barrier))\b/

/** The table of a part in which a policy has refused a row, from an error of the server in any language; null for other errors. */
export function tableRefusedByPolicy(error: unknown): string | null {
  if (fieldOf(error, 'code') !== '42501' || fieldOf(error, 'routine') !== 'ExecWithCheckOptions') return null
  return componentTables.exec(String(fieldOf(error, 'message')))?.[0] ?? null
}
