/**
 * Builds the SQL expressions that change whenever a table's definition changes. Every such change adds, removes or
 * rewrites one of the catalog rows below, and a rewritten row has a new `xmin`.
 */
import { isOwnTrigger } from './own-triggers.ts'

/** Builds an array with the OIDs of a table, of its partitions and of the tables that inherit from it, at any depth. */
export const familyOf = (oid: string): string =>
  `array(with recursive family (member) as (select ${oid}::oid union select inhrelid from pg_inherits join family on inhparent = member) table family)`

export const rowVersions = (catalog: string, condition: string): string =>
  `(select sum(xmin::text::bigint) from ${catalog} where ${condition})`

/** Covers foreign keys from other tables too, because they add triggers to the referenced table. */
const ownVersion = (oid: string): string => `concat_ws(' ', ${oid}::oid, (select xmin from pg_class where oid = ${oid}),
  ${rowVersions('pg_attribute', `attrelid = ${oid} and attnum > 0`)},
  ${rowVersions('pg_index', `indrelid = ${oid}`)},
  ${rowVersions('pg_trigger', `tgrelid = ${oid}`)})`

const enumsOf = (oid: string): string => `enumtypid = any(array(select atttypid from pg_attribute where attrelid = ${oid}))`

/**
 * Builds an array with the domains that a write to the table may check, and the composite types that may get a domain later. It
 * follows each object to the types that it uses, and to its parts, such as constraints, defaults and policies.
 *
 * The planner expects a tenth of the rows under a limit that it cannot evaluate. Without that limit, the estimate for a schema
 * with many columns passes `jit_above_cost`, and the server compiles the statement for seconds.
 */
const domainsOf = (oid: string): string => `array(with recursive used (class, id) as (
  select 'pg_class'::regclass::oid, ${oid}::oid
  union select next.* from used, lateral (
    select refclassid, refobjid from pg_depend where classid = class and objid = id and refclassid = 'pg_type'::regclass
    union all select classid, objid from pg_depend where refclassid = class and refobjid = id and deptype = 'a' and classid <> 'pg_class'::regclass
    union all select 'pg_class'::regclass, typrelid from pg_type where class = tableoid and oid = id and typrelid <> 0
    limit (select null::int)) as next)
  select id from used where class = 'pg_type'::regclass and (select typtype in ('d', 'c') from pg_type where oid = id))`

/** Without the first condition, the planner expects most constraints to match, and reads all of them. */
const isDomainConstraint = (oid: string): string => `contypid > 0 and contypid = any(${domainsOf(oid)})`

/** Builds a query for the catalog and the OID of the table's defaults, constraints and domains. */
export const expressionsOf = (oid: string): string => `select tableoid, oid from pg_attrdef where adrelid = ${oid}
  union all select tableoid, oid from pg_constraint where conrelid = ${oid}
  union all select tableoid, oid from pg_constraint where ${isDomainConstraint(oid)}
  union all select 'pg_type'::regclass, unnest(${domainsOf(oid)})`

export const policiesOf = (oid: string): string => `select tableoid, oid from pg_policy where polrelid = ${oid}`

/** Builds an array with the OIDs of the functions that these objects call, except for those of PostgreSQL and of extensions. */
export const ownFunctionsOf = (objects: string): string => `array(select f.refobjid from (${objects}) as o (class, id),
  lateral (select case when refclassid = 'pg_proc'::regclass then refobjid else (select oprcode::oid from pg_operator where oid = refobjid) end as refobjid
    from pg_depend d where classid = o.class and objid = o.id and refclassid in ('pg_proc'::regclass, 'pg_operator'::regclass)
    and not exists (select from pg_depend where classid = d.refclassid and objid = d.refobjid and deptype = 'e') offset 0) as f)`

const extensionMark = '+'
const dependencyMark = '*'

/** Covers the partitions, policies and enum labels, which can change without a change to the table's own catalog rows. */
const extendedVersion = (oid: string): string => `(select concat_ws(' ', ${ownVersion(oid)}, '${extensionMark}',
  ${rowVersions('pg_class', 'oid = any(oids)')},
  ${rowVersions('pg_index', 'indrelid = any(oids)')},
  ${rowVersions('pg_trigger', 'tgrelid = any(oids)')},
  ${rowVersions('pg_policy', `polrelid = ${oid}`)},
  ${rowVersions('pg_enum', enumsOf(oid))}) from (select ${familyOf(oid)} as oids offset 0) as members)`

/** Also covers the table's domains, the functions that it calls, and the roles that bypass its policies. */
const fullVersion = (oid: string): string => `concat_ws(' ', ${extendedVersion(oid)}, '${dependencyMark}',
  ${rowVersions('pg_type', `oid = any(${domainsOf(oid)})`)},
  ${rowVersions('pg_constraint', isDomainConstraint(oid))},
  ${rowVersions('pg_proc', `oid = any(${ownFunctionsOf(`${expressionsOf(oid)} union all ${policiesOf(oid)}`)})`)},
  (select sum(oid::bigint) from pg_roles where rolbypassrls or rolsuper),
  ${rowVersions('pg_auth_members', `roleid = (select relowner from pg_class where oid = ${oid})`)})`

/**
 * Builds the version of the table whose `pg_class` row is `t`, and whose policies count if `has_policies` is true. Most
 * tables need only the cheapest version. Each version also changes when the table starts to need a longer one.
 */
export const versionSql = `case
  when has_policies or cardinality(${domainsOf('t.oid')} || ${ownFunctionsOf(expressionsOf('t.oid'))}) > 0 then ${fullVersion('t.oid')}
  when t.relhassubclass or exists (select from pg_enum where ${enumsOf('t.oid')}) then ${extendedVersion('t.oid')}
  else ${ownVersion('t.oid')} end`

const triggersMark = '#'
const temporaryTables = "(select oid from pg_class where relpersistence = 't')"
const isOnLastingTable = `tgrelid not in ${temporaryTables}`

/**
 * Extends the version of a table whose writes may reach any other table, so that it covers every trigger, function,
 * policy, view and domain. A change then makes `scopes/trigger-summary.ts` current again, before an unchecked command can commit.
 */
export const triggersVersionSql = `concat_ws(' ', '${triggersMark}',
  ${rowVersions('pg_trigger', `(tgdeferrable or tgconstraint <> 0 and ${isOwnTrigger}) and ${isOnLastingTable}`)},
  (select sum(distinct tgfoid::bigint) from pg_trigger where ${isOwnTrigger} and ${isOnLastingTable}),
  ${rowVersions('pg_constraint', 'contypid > 0')}, ${rowVersions('pg_operator', 'oid >= 16384')}, ${rowVersions('pg_cast', 'oid >= 16384')},
  ${rowVersions('pg_policy', `polrelid not in ${temporaryTables}`)},
  ${rowVersions('pg_rewrite', `oid >= 16384 and ev_class not in ${temporaryTables}`)},
  ${rowVersions('pg_proc', 'oid >= 16384 and pronamespace <> pg_my_temp_schema() and not pg_is_other_temp_schema(pronamespace)')})`

/** Builds a condition that is true while the table has this version. */
export function hasVersionSql(oid: string, version: string): string {
  const versionOf = version.includes(dependencyMark) ? fullVersion : version.includes(extensionMark) ? extendedVersion : ownVersion
  return `${versionOf(oid)}${version.includes(triggersMark) ? ` || ${triggersVersionSql}` : ''} = '${version}'`
}
