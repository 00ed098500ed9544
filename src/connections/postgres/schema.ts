/**
 * Determines the schema that contains Headrace's tables. Statements name the schema explicitly, so `search_path` is
 * never changed.
 *
 * Unless an option sets their schema, the tables are associated with one schema of the search path, the *base schema*.
 * Either the tables are in the base schema, or they have a location note that names the base schema. A *location note*
 * is a SQL comment on one table that represents a whole group of tables, such as the queue's tables. So apps with
 * different search paths never share tables, and a URL is enough to find tables that were moved. New tables go to the
 * schema `headrace`. If the search path starts with a schema other than `public`, such as `shop`, they go to
 * `headrace_shop`.
 *
 * Any role that can create a table can write a location note on it. So a note is trusted only if its writer could also
 * have created the table in the search path. Untrusted notes are never followed, and do not block an app that already
 * has tables or that names its schema.
 *
 * This file reads only the system catalogs, which every account is allowed to read. In its SQL fragments, `schema` and
 * `base` are SQL expressions.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { sqlLiteral } from '../migration-steps.ts'
import { isOwnSchemaName, quoteIdentifier } from '../../std/text/sql-names.ts'

/** A group of tables that are always in the same schema. */
export interface TableGroup {
  /** The name in error messages, such as 'the tables of the queue'. */
  readonly name: string
  /** The table that represents the group. */
  readonly table: string
  /** The first column of `table`. Its comment is the location note. */
  readonly column: string
  /** The name of the option that sets the schema, for error messages. */
  readonly option: string
}

/** Throws 'option-invalid'. `what` starts the message, for example "The option 'headraceSchema' of PostgreSQL 'shop'". */
export function checkSchemaName(what: string, name: unknown): asserts name is string {
  if (isOwnSchemaName(name) && Buffer.byteLength(name) <= 63 && !name.startsWith('pg_')) return
  throw new HeadraceError(
    'option-invalid',
    `${what} must be a schema name: up to 63 bytes of letters, digits, underscores, hyphens and spaces, not starting with pg_.`,
  )
}

export const inSchema = (schema: string, table: string): string => `${quoteIdentifier(schema)}.${table}`

/** Quotes a name as a SQL string literal that is correct for any setting of `standard_conforming_strings`. */
export const nameLiteral = (name: string): string =>
  name.includes('\\') ? `E${sqlLiteral(name.replaceAll('\\', '\\\\'))}` : sqlLiteral(name)

export const notePrefix = 'headrace: for the search path '

const leadingTableSql = ({ table }: TableGroup): string =>
  `pg_class c join pg_namespace n on n.oid = c.relnamespace where c.relname = '${table}' and c.relpersistence <> 't'`

export const hasTables = (group: TableGroup, schema: string): string =>
  `exists (select from ${leadingTableSql(group)} and n.nspname = ${schema})`

const isNoted = (base: string): string => `col_description(c.oid, 1) = '${notePrefix}' || ${base}`

/**
 * A note is trusted if the table's owner is the current account, may create objects in `base`, or may create schemas.
 * It is also trusted if the table is in the default schema for `base`.
 */
const isTrusted = (base: string): string => `(pg_get_userbyid(c.relowner) = current_user
  or coalesce(has_schema_privilege(c.relowner, to_regnamespace(quote_ident(${base}))::oid, 'create'), false)
  or has_database_privilege(c.relowner, current_database(), 'create')
  or n.nspname::text in ('headrace_' || ${base}, 'headrace_' || md5(${base})) or (n.nspname = 'headrace' and ${base} = 'public'))`

/** A SQL array of the schemas that hold the tables for `base`. More than one element is an error: the tables exist twice. */
export const schemasFor = (group: TableGroup, base: string): string =>
  `array(select n.nspname::text from ${leadingTableSql(group)}
  and (n.nspname = ${base} or (${isNoted(base)} and ${isTrusted(base)})) order by 1)`

/**
 * Lists the schemas whose location note names `base`, as text, or null. It includes untrusted notes: the tables may
 * still be this app's, because a REVOKE may have removed the privileges of their owner.
 */
export const notedFor = (group: TableGroup, base: string): string =>
  `(select string_agg(n.nspname::text, ' and ' order by n.nspname) from ${leadingTableSql(group)} and ${isNoted(base)})`

export const untrustedOwnerMessage = ({ name }: TableGroup, schemas: string): string =>
  `${name} in ${schemas}, but their owner may create neither schemas nor tables in the search path, so the tables may belong to someone else. If the tables are yours, set the option 'headraceSchema' to their schema. Otherwise drop them.`

/** Lists all schemas that contain the group, as text, or null. */
export const allSchemas = (group: TableGroup): string =>
  `(select string_agg(n.nspname::text, ' and ' order by n.nspname) from ${leadingTableSql(group)})`

/**
 * Avoids the schema name `headrace` if a role has that name, because the schema would come first in that role's search
 * path and receive all of the role's new tables.
 */
export const defaultSchema = `(case when current_schema() = 'headrace' or (current_schema() = 'public' and to_regrole('headrace') is null) then 'headrace'
  when current_schema() ~ '^[a-z0-9_]{1,54}$' then 'headrace_' || current_schema() else 'headrace_' || md5(current_schema()) end)`

/** The default schema, or the first schema of the search path if the account may not create or use the default schema. */
export const schemaForNew = `(select case when coalesce(has_schema_privilege(to_regnamespace(wanted)::oid, 'create'), has_database_privilege(current_database(), 'create'))
  then wanted else current_schema()::text end from (select ${defaultSchema} as wanted) as chosen)`

/** Pass the single result row of this query to `locationOf`. */
export const locationSql = (group: TableGroup, named: string | undefined): string =>
  `select ${named === undefined ? 'false' : hasTables(group, nameLiteral(named))} as is_named, ${schemaForNew} as for_new,
  found.base, to_json(found.schemas)::text as schemas, found.noted
from (select) as one left join (
  select base::text, schemas, noted from unnest(current_schemas(false)) with ordinality as path (base, place),
    lateral (select ${schemasFor(group, 'base')} as schemas, ${notedFor(group, 'base')} as noted) as each
  where schemas <> '{}' or noted is not null order by place limit 1) as found on true`

export interface TableLocation {
  /** The schema that contains the tables, or in which they will be created. */
  readonly schema: string
  readonly isMade: boolean
  /** The schemas that store the tables that were found through the search path. They may differ from the base schema. */
  readonly byPath: readonly string[]
  readonly base: string | null
}

/**
 * Throws 'tables-outdated' if the search path leads to two sets of tables, or only to tables with an untrusted note.
 * `database` names the database in error messages, for example "PostgreSQL 'shop'".
 */
export function locationOf(
  group: TableGroup,
  named: string | undefined,
  database: string,
  row: Readonly<Record<string, unknown>> = {},
): TableLocation {
  const byPath = JSON.parse(String(row['schemas'] ?? '[]')) as string[]
  const base = (row['base'] ?? null) as string | null
  if (named !== undefined) return { schema: named, isMade: row['is_named'] === true, byPath, base }
  if (byPath.length > 1)
    throw new HeadraceError('tables-outdated', `${database} has ${duplicateTablesMessage(group, byPath.join(' and '))}`)
  if (byPath.length === 0 && typeof row['noted'] === 'string')
    throw new HeadraceError('tables-outdated', `${database} has ${untrustedOwnerMessage(group, row['noted'])}`)
  return { schema: byPath[0] ?? String(row['for_new'] ?? 'headrace'), isMade: byPath.length === 1, byPath, base }
}

export const duplicateTablesMessage = ({ name, option }: TableGroup, schemas: string): string =>
  `${name} twice, in the schemas ${schemas}. An older Headrace may have recreated the tables after a move. Run headrace migrate --schema with the schema that holds your data. That command drops the other copies if they were never used. Alternatively, set the option '${option}' to that schema.`

/** Maps each privilege to its command letter in `pg_policy`. TRUNCATE is omitted because policies do not apply to it. */
const policyCommands: Readonly<Record<string, string>> = { select: 'r', insert: 'a', update: 'w', delete: 'd' }

/**
 * Returns a SQL expression that lists the tables in which row-level security may hide or reject rows for the current
 * account. Its value is a comma-separated list, or null if there are no such tables. A policy counts as harmless only
 * if it is literally `true`, or only checks for the name of the account.
 */
export const rowSecuritySql = (schema: string, privileges: TablePrivileges): string => hiddenTablesSql(nameLiteral(schema), privileges)

/** The privileges that the database account needs, by table name. */
export type TablePrivileges = Readonly<Record<string, readonly string[]>>

/** Like `rowSecuritySql`, but `schema` is a SQL expression instead of a name. */
export function hiddenTablesSql(schema: string, privileges: TablePrivileges): string {
  const needed = Object.entries(privileges).flatMap(([table, all]) =>
    all.flatMap((privilege) => (privilege in policyCommands ? [`('${table}', '${policyCommands[privilege]}')`] : [])),
  )
  const policies = `select from pg_policy p where p.polrelid = c.oid and p.polcmd::text in ('*', needed.command)
    and exists (select from unnest(p.polroles) as role where case role when 0 then true else pg_has_role(role, 'usage') end)`
  const open = "('true', format('(CURRENT_USER = %L::name)', current_user), format('(SESSION_USER = %L::name)', session_user))"
  const isOpen = `coalesce(pg_get_expr(p.polqual, c.oid), case needed.command when 'a' then 'true' else '' end) in ${open}
    and coalesce(pg_get_expr(coalesce(p.polwithcheck, p.polqual), c.oid), '') in ${open}`
  return `(select string_agg(distinct format('%I.%I', n.nspname, c.relname), ', ')
  from (values ${needed.join(', ')}) as needed (name, command)
  join pg_class c on c.relname = needed.name join pg_namespace n on n.oid = c.relnamespace
  where n.nspname = ${schema} and c.relrowsecurity and row_security_active(c.oid)
    and (not exists (${policies} and p.polpermissive and ${isOpen})
      or exists (${policies} and not p.polpermissive and not (${isOpen}))))`
}

/**
 * Describes the problem and the remedy for tables with row-level security. `tables` is the result of `rowSecuritySql`.
 * The caller must put the name of the database in front of `problem`.
 */
export function rowSecurityMessages(tables: string): { readonly problem: string; readonly remedy: string } {
  const statements = tables.split(', ').map((table) => `ALTER TABLE ${table} DISABLE ROW LEVEL SECURITY;`)
  return {
    problem: `has row-level security on ${tables}, which can hide rows from the database user. Headrace would treat hidden rows as missing.`,
    remedy: `Give that user a policy on each table (CREATE POLICY headrace ON … TO … USING (true)) and no restrictive policy, or turn row-level security off as the table owner: ${statements.join(' ')}`,
  }
}

/** Throws 'engine-refused' unless `tables`, the result of `rowSecuritySql`, is null. */
export function refuseRowSecurity(database: string, tables: unknown): void {
  if (typeof tables !== 'string') return
  const { problem, remedy } = rowSecurityMessages(tables)
  throw new HeadraceError('engine-refused', `${database} ${problem} ${remedy}`)
}
