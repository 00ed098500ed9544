/**
 * The schema in which tables of Headrace are. Statements name it, so no `search_path` is changed.
 *
 * Tables that no option places belong to a schema of the search path: they are in it, or a note
 * on their leading table names it. So apps with a search path each never meet, and a url alone
 * finds tables that were moved. New ones go to `headrace`; for another first schema of the path
 * than `public`, such as `shop`, to `headrace_shop`.
 *
 * Whoever may create a table can write a note on it. So a note counts only where its writer could
 * as well have put the table into the search path. Other notes are never followed, and stop nobody
 * who has tables or names their schema.
 *
 * Only catalogs are read here, which every account may.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import { sqlLiteral } from '../migration-steps.ts'

/** Tables that stay together. */
export interface TableGroup {
  /** In messages, such as 'the tables of the queue'. */
  readonly name: string
  /** Where this table is, all are. */
  readonly table: string
  /** Its first column, whose comment is the note. */
  readonly column: string
  /** The option that names the schema, in messages. */
  readonly option: string
}

/** Throws 'option-invalid'. `what`: such as "The option 'headraceSchema' of PostgreSQL 'shop'". */
export function checkSchemaName(what: string, name: unknown): asserts name is string {
  if (typeof name === 'string' && /^(?!pg_)[A-Za-z_]\w{0,62}$/.test(name)) return
  throw new HeadraceError(
    'option-invalid',
    `${what} must be a schema name: up to 63 letters, digits and underscores, not starting with a digit or pg_.`,
  )
}

export const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`

export const inSchema = (schema: string, table: string): string => `${quoteIdentifier(schema)}.${table}`

/** A name that was found, as a text in SQL, whatever `standard_conforming_strings` is. */
export const nameLiteral = (name: string): string =>
  name.includes('\\') ? `E${sqlLiteral(name.replaceAll('\\', '\\\\'))}` : sqlLiteral(name)

export const notePrefix = 'headrace: for the search path '

const leadingTableSql = ({ table }: TableGroup): string =>
  `pg_class c join pg_namespace n on n.oid = c.relnamespace where c.relname = '${table}' and c.relpersistence <> 't'`

/** A condition. Here and below, `schema` and `base` are expressions in SQL. */
export const hasTables = (group: TableGroup, schema: string): string =>
  `exists (select from ${leadingTableSql(group)} and n.nspname = ${schema})`

const isNoted = (base: string): string => `col_description(c.oid, 1) = '${notePrefix}' || ${base}`

/** The owner is this account, or may create in `base`, or may create schemas; or the schema has the name that is the default for `base`. */
const isTrusted = (base: string): string => `(pg_get_userbyid(c.relowner) = current_user
  or coalesce(has_schema_privilege(c.relowner, to_regnamespace(quote_ident(${base}))::oid, 'create'), false)
  or has_database_privilege(c.relowner, current_database(), 'create')
  or n.nspname::text in ('headrace_' || ${base}, 'headrace_' || md5(${base})) or (n.nspname = 'headrace' and ${base} = 'public'))`

/** An array: the schemas whose tables belong to the schema `base` of a search path. More than one is a fault. */
export const schemasFor = (group: TableGroup, base: string): string =>
  `array(select n.nspname::text from ${leadingTableSql(group)}
  and (n.nspname = ${base} or (${isNoted(base)} and ${isTrusted(base)})) order by 1)`

/** A text or null: the schemas with a note for `base`, whether it counts or not. Where none counts, they may be ours after a REVOKE. */
export const notedFor = (group: TableGroup, base: string): string =>
  `(select string_agg(n.nspname::text, ' and ' order by n.nspname) from ${leadingTableSql(group)} and ${isNoted(base)})`

export const untrustedOwnerMessage = ({ name }: TableGroup, schemas: string): string =>
  `${name} in ${schemas}, but their owner may create neither schemas nor tables in the search path, so the tables may belong to someone else. If the tables are yours, set the option 'headraceSchema' to their schema. Otherwise drop them.`

/** A text or null: all schemas that have such tables. */
export const allSchemas = (group: TableGroup): string =>
  `(select string_agg(n.nspname::text, ' and ' order by n.nspname) from ${leadingTableSql(group)})`

/** A schema with the name of a role would come first in the search path of that role, and get its new tables. */
export const defaultSchema = `(case when current_schema() = 'headrace' or (current_schema() = 'public' and to_regrole('headrace') is null) then 'headrace'
  when current_schema() ~ '^[a-z0-9_]{1,54}$' then 'headrace_' || current_schema() else 'headrace_' || md5(current_schema()) end)`

/** Where new tables go that no option places: into the search path, if the account may not make or use the default. */
export const schemaForNew = `(select case when coalesce(has_schema_privilege(to_regnamespace(wanted)::oid, 'create'), has_database_privilege(current_database(), 'create'))
  then wanted else current_schema()::text end from (select ${defaultSchema} as wanted) as chosen)`

/** One row, for `locationOf`. */
export const locationSql = (group: TableGroup, named: string | undefined): string =>
  `select ${named === undefined ? 'false' : hasTables(group, nameLiteral(named))} as is_named, ${schemaForNew} as for_new,
  found.base, to_json(found.schemas)::text as schemas, found.noted
from (select) as one left join (
  select base::text, schemas, noted from unnest(current_schemas(false)) with ordinality as path (base, place),
    lateral (select ${schemasFor(group, 'base')} as schemas, ${notedFor(group, 'base')} as noted) as each
  where schemas <> '{}' or noted is not null order by place limit 1) as found on true`

export interface TableLocation {
  /** Where the tables are, or are to be. */
  readonly schema: string
  readonly isMade: boolean
  /** The schemas of the tables that the search path leads to, and the schema of the path that they belong to. */
  readonly byPath: readonly string[]
  readonly base: string | null
}

/** Throws 'tables-outdated' where the search path leads to two sets of tables, or only to a note that does not count. `database`: such as "PostgreSQL 'shop'". */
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

/** The letter of each right in `pg_policy`. TRUNCATE heeds no policy. */
const policyCommands: Readonly<Record<string, string>> = { select: 'r', insert: 'a', update: 'w', delete: 'd' }

/**
 * An expression: the tables of which row-level security may hide or refuse rows to this account,
 * with commas between them; null if there are none. Only a policy that is plainly `true`, or names the account, lets it through.
 */
export const rowSecuritySql = (schema: string, privileges: TablePrivileges): string => hiddenTablesSql(nameLiteral(schema), privileges)

/** What the account needs on each table. */
export type TablePrivileges = Readonly<Record<string, readonly string[]>>

/** As `rowSecuritySql`, for a schema that an expression gives. */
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

/** `tables`: what `rowSecuritySql` gave. The problem follows the name of the database. */
export function rowSecurityMessages(tables: string): { readonly problem: string; readonly remedy: string } {
  const statements = tables.split(', ').map((table) => `ALTER TABLE ${table} DISABLE ROW LEVEL SECURITY;`)
  return {
    problem: `has row-level security on ${tables}, which can hide rows from the database user. Headrace would treat hidden rows as missing.`,
    remedy: `Give that user a policy on each table (CREATE POLICY headrace ON … TO … USING (true)) and no restrictive policy, or turn row-level security off as the table owner: ${statements.join(' ')}`,
  }
}

/** Throws 'engine-refused' unless `tables`, which `rowSecuritySql` gave, is null. */
export function refuseRowSecurity(database: string, tables: unknown): void {
  if (typeof tables !== 'string') return
  const { problem, remedy } = rowSecurityMessages(tables)
  throw new HeadraceError('engine-refused', `${database} ${problem} ${remedy}`)
}
