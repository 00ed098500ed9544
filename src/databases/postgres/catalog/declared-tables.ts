/**
 * Reads the definitions of the tables that an app declares with `table()` from the PostgreSQL catalog.
 * A write to a table may reach its partitions and inheritance children, so their constraints count as the table's own.
 */
import { versionCheck } from '../../../connections/postgres/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { readsLastIdSql } from '../scopes/last-ids.ts'
import { runQuery, columnSchemasOf, readsLastId } from '../../sql/table-schema.ts'
import { clockColumn, clockIn } from '../../sql/time-defaults.ts'
import { awaitPreparedSql } from './prepared-writers.ts'
import { clockSql, nowSql, timeDefaultsOf } from './time-defaults.ts'
import { codePointRank } from '../../sql/ranks.ts'
import { arrayType } from './array-type.ts'
import { printedJson, verbatimJson } from '../../sql/json-types.ts'
import * as types from '../../sql/value-types.ts'
import { type ForeignKey, type NonNull, type TableCatalog, type TableSchema, unknown, type ValueType } from '../../table-contract.ts'
import { settingExpressionsSql, settingSourcePattern } from '../scopes/setting-statements.ts'
import { changesSettingsSql, readHasEffectsSql, rowUsersSql } from '../scopes/trigger-summary.ts'
import { literal } from '../methods/values.ts'
import { quoteIdentifier, quoteTableName } from '../../../std/text/sql-names.ts'
import { triggersVersionSql, expressionsOf, familyOf, hasVersionSql, ownFunctionsOf, policiesOf, versionSql } from './table-version.ts'
import { isOwnTrigger } from './own-triggers.ts'

const namesIn = (table: string, numbers: string): string =>
  `array(select attname from unnest(${numbers}) with ordinality k (n, place) join pg_attribute on attrelid = ${table} and attnum = n order by place)`

const oidOf = (name: string): string => `to_regclass(${literal(quoteTableName(name))})`

/** The placeholder for the default of a column that is `generated always as identity`. */
const alwaysIdentity = 'always identity'

/** Builds a condition that is true if one of the objects calls a function of the user whose result may vary. */
const callsOwnFunction = (objects: string): string =>
  `exists (select from pg_proc where oid = any(${ownFunctionsOf(objects)}) and provolatile <> 'i')`

/** True unless the source of the function `f` shows that it writes no row. The extension `moddatetime` only sets a column. */
const functionMayWrite = String.raw`case (select lanname from pg_language where oid = f.prolang)
  when 'plpgsql' then f.prosrc ~* '\m(insert|update|delete|merge|truncate|refresh|copy|execute|call)\M(?!'')'
    or exists (select from pg_proc g where g.oid >= 16384 and g.prorettype <> 'trigger'::regtype and strpos(lower(f.prosrc), lower(replace(g.proname, '"', '""'))) > 0)
  else f.oid >= 16384 and f.prosrc <> 'moddatetime' end`

/** The policies of the table `t`, unless they are ignored. */
const policies = `${policiesOf('t.oid')} and has_policies`

/** True if a write to the table `t` may run statements that write other rows. */
const writesOtherRows = `(relhasrules or ${callsOwnFunction(`${expressionsOf('t.oid')} union all ${policies}`)}
  or exists (select from pg_trigger join pg_proc f on f.oid = tgfoid where tgrelid = any(oids) and ${isOwnTrigger} and ${functionMayWrite}))`

/** True if a trigger of the table `t` calls a function in its condition, or has a query in its source. */
const triggerMayQuery = String.raw`exists (select from pg_trigger join pg_proc f on f.oid = tgfoid where tgrelid = any(oids) and ${isOwnTrigger}
  and (tgqual::text like '%{FUNCEXPR %' or prosrc ~* '\m(select|perform|table|(?<!distinct )from)\M' or prosrc ~* ${settingSourcePattern}))`

/** True if a write to the table `t` may change a setting. A statement that a trigger runs may reach any function. */
const writeChangesSettings = `case when ${writesOtherRows} or ${triggerMayQuery} then ${changesSettingsSql()}
  else exists ((${expressionsOf('t.oid')} union all ${policies}) intersect (${settingExpressionsSql})) end`

/**
 * True if an expression may call a function that writes, without naming it before a parenthesis: as an operator, a cast, a
 * domain's check, or like a column of the table. A stable function may call a volatile one, unless it is written in C.
 */
const hasHiddenCall = `exists (select from pg_proc where (provolatile = 'v' or provolatile = 's' and prolang not in (12, 13)) and oid = any(array(
  select oprcode::oid from pg_operator where oid >= 16384
  union all select castfunc from pg_cast where oid >= 16384
  union all select refobjid from pg_depend where classid = 'pg_constraint'::regclass and refclassid = 'pg_proc'::regclass
    and objid = any(array(select oid from pg_constraint where contypid > 0))
  union all select objid from pg_depend where classid = 'pg_proc'::regclass and refclassid = 'pg_type'::regclass and refobjid = reltype)))`

/** True if a foreign key compares the column `c` with a default: its own, or that of a column which references it. */
const sharesDefaultWithKey = `exists (select from pg_constraint k, unnest(k.conkey, k.confkey) as pair (child, parent), pg_attribute a, pg_attribute b
  where k.contype = 'f' and (a.attrelid, a.attnum, b.attrelid, b.attnum) = (k.conrelid, pair.child, k.confrelid, pair.parent) and a.atthasdef
    and (k.conrelid = any(oids) and a.attname = c.attname or k.confrelid = any(oids) and b.attname = c.attname))`

/** True if a stored expression builds a range, and either reads the column `c` or is its default. It searches the parsed form, which has no names. */
const isPartOfRange = `exists (select from pg_range, pg_attribute a, lateral (select typdefaultbin::text, true
    union all select adbin::text, adnum = a.attnum from pg_attrdef where adrelid = a.attrelid
    union all select conbin::text, false from pg_constraint where conrelid = a.attrelid
    union all select indexprs::text, false from pg_index where indrelid = a.attrelid) as e (tree, is_default)
  where a.attrelid = any(oids) and a.attname = c.attname
    and tree like '%resulttype ' || rngtypid || ' %' and (is_default or tree like '%:varattno ' || a.attnum || ' %'))`

/** True if the default of the column `c` names an object that is not built in, except for the column's own table and type. */
const namesUserObject = `case when adbin is not null
  then exists (select from pg_depend where classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid and refobjid not in (attrelid, atttypid))
  when typdefault is not null then exists (select from pg_depend where classid = 'pg_type'::regclass and objid = atttypid
    and refobjid not in (typnamespace, typbasetype)) end`

/** The name of the sequence of a row of `pg_attribute` and `pg_attrdef`. */
const sequenceOfColumn = `coalesce((pg_identify_object('pg_class'::regclass, to_regclass(substring(pg_get_expr(adbin, adrelid) from '^nextval[(]''([^'']+)''::regclass[)]$')), 0)).identity,
  pg_get_serial_sequence(attrelid::regclass::text, attname))`

/** The type on which the domain of the column `c` is based, through any other domains. */
const baseTypeOfDomain = `(with recursive base (id, modifier, depth) as (select c.atttypid, -1, 0
  union all select y.typbasetype, y.typtypmod, depth + 1 from base join pg_type y on y.oid = id and y.typtype = 'd')
  select format_type(id, modifier) from base order by depth desc limit 1)`

/** True if the column `c` sorts text by its bytes. `datlocprovider` exists since PostgreSQL 15, and 'b' is the built-in provider. */
const hasBinaryCollation = `(select case collprovider when 'c' then collcollate in ('C', 'POSIX')
    when 'd' then (select case coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') when 'c' then datcollate in ('C', 'POSIX') when 'b' then true end
      from pg_database d where datname = current_database())
    else collprovider = 'b' end from pg_collation where oid = c.attcollation)`

const indexesOfColumn = 'pg_index where indrelid = attrelid and attnum = any(indkey::int2[])'
const isGin = "exists (select from pg_class i join pg_am on pg_am.oid = i.relam where i.oid = indexrelid and amname = 'gin')"

/** The bits of `pg_trigger.tgtype`. */
const [perRow, before, onInsert, onDelete, onUpdate] = [1, 2, 4, 8, 16]

/** True if a trigger of the table `t` may return null, which skips the write. NEW is null in a delete, and OLD in an insert. */
const triggerMaySkip = String.raw`exists (select from pg_trigger join pg_proc f on f.oid = tgfoid
  where tgrelid = any(oids) and tgtype & ${perRow | before} = ${perRow | before} and case (select lanname from pg_language where oid = f.prolang)
    when 'plpgsql' then tgtype & ${onInsert | onUpdate} <> 0 and prosrc ~* '\mreturn\M(?!\s+new\s*;)'
      or tgtype & ${onDelete} <> 0 and prosrc ~* '\mreturn\M(?!\s+old\s*;)'
      or prosrc ~* '\m(new|old)\s*:?=|\minto\s+(strict\s+)?(new|old)\M(?!\.)'
    else f.oid >= 16384 and prosrc <> 'moddatetime' end)`

/** True if a trigger of the table `t` may write once for each statement, which several commands would share. */
const writesPerStatement = `exists (select from pg_trigger join pg_proc f on f.oid = tgfoid
  where tgrelid = any(oids) and tgtype & ${perRow} = 0 and tgtype & ${onInsert | onDelete | onUpdate} <> 0 and ${functionMayWrite})`

/** True if a trigger of the table `t` may notice the order of the writes. */
const triggerNeedsOrder = String.raw`exists (select from pg_trigger join pg_proc f on f.oid = tgfoid where tgrelid = any(oids) and ${isOwnTrigger}
  and (${functionMayWrite} or tgqual::text like '%{FUNCEXPR %'
    or prosrc ~* '\m((next|curr|last|set)val|(clock|statement)_timestamp|timeofday|uuidv7|(pg_)?notify)\M'))`

/** True if the policies of the table `t` may skip the write of a visible row, or hide a written row. */
const policyMaySkip = `row_security_active(t.oid) and exists (select from pg_policy where polrelid = t.oid
  and (polcmd <> '*' or polwithcheck is not null and pg_get_expr(polwithcheck, polrelid) is distinct from pg_get_expr(polqual, polrelid)))`

/**
 * True if a default or a check of the table `t` calls a function that may use a table or a sequence. A function that
 * only makes up a random id does not.
 */
const expressionUsesRows = `case when ${callsOwnFunction(expressionsOf('t.oid'))}
  then ${ownFunctionsOf(expressionsOf('t.oid'))} && ${rowUsersSql} else false end`

const describeStart = `select json_build_object(
  'identity'`

export const isDescribeQuery = (sql: string): boolean => sql.startsWith(describeStart)

// A domain may refuse null or get a default at any time. Reporting it as NOT NULL makes both values unknown.
const describeQuery = (
  name: string,
  forAnyRole: boolean,
): string => `${describeStart}, t.oid, 'version', ${versionSql}, 'triggersVersion', ${triggersVersionSql},
  'hasParent', exists (select from pg_inherits where inhrelid = t.oid), 'descendants', oids[2:], 'hasInheritors', relkind <> 'p' and cardinality(oids) > 1,
  'isUtf8', current_setting('server_encoding') = 'UTF8',
  'columns', array(select json_build_object('name', attname, 'type', format_type(atttypid, atttypmod), 'isNotNull', attnotnull or typtype = 'd',
      'defaultSql', case attidentity when 'a' then '${alwaysIdentity}' when 'd' then 'identity' else coalesce(pg_get_expr(adbin, adrelid), typdefault) end,
      'isComputed', exists (select from pg_attribute a where a.attrelid = any(oids) and a.attname = c.attname and a.attgenerated <> ''),
      'baseType', case typtype when 'd' then ${baseTypeOfDomain} end,
      'mayReplaceDefault', has_column_privilege(attrelid, attnum, 'insert') and not (atthasdef and ${sharesDefaultWithKey})
        and not (coalesce(adbin, typdefaultbin) is not null and ${isPartOfRange}),
      'namesUserObject', ${namesUserObject},
      'isDefaultGuarded', typtype = 'd'
        or exists (select from pg_attribute a where a.attrelid = t.oid and a.attacl is not null)
        or exists (select from pg_policy where polrelid = t.oid and concat(polqual, polwithcheck) like '%:varattno 0 %')
        or exists (select from pg_depend where classid = 'pg_policy'::regclass and refclassid = 'pg_class'::regclass and refobjid = attrelid and refobjsubid = attnum),
      'labels', array(select enumlabel from pg_enum where enumtypid = atttypid order by enumsortorder),
      'isBinary', ${hasBinaryCollation},
      'isExact', not exists (select from pg_collation where not collisdeterministic and oid = any(attcollation
        || array(select id from pg_index, unnest(indkey::int2[], indcollation::oid[]) k (n, id) where indrelid = attrelid and indisunique and n = attnum))),
      'indexColumnsMax', (select coalesce(max(indnatts), 0) from ${indexesOfColumn} and not (atttypid = 'jsonb'::regtype and ${isGin})),
      'hasOnlyGin', (select bool_and(${isGin}) from ${indexesOfColumn}),
      'sequence', ${sequenceOfColumn})
    from pg_attribute c join pg_type on pg_type.oid = atttypid left join pg_attrdef on adrelid = attrelid and adnum = attnum
    where attrelid = t.oid and attnum > 0 and not attisdropped order by attnum),
  'keys', array(select json_build_object('isPrimary', indisprimary, 'isImmediate', indimmediate, 'columns', ${namesIn('t.oid', '(indkey::int2[])[:indnkeyatts - 1]')})
    from pg_index where indrelid = t.oid and indisunique and indisvalid and indpred is null and indexprs is null),
  'checks', array(select pg_get_constraintdef(oid) from pg_constraint where conrelid = any(oids) and contype = 'c'
    union all select pg_get_expr(adbin, adrelid) from pg_attrdef join pg_attribute on attrelid = adrelid and attnum = adnum where adrelid = any(oids) and attgenerated <> ''
    union all select pg_get_indexdef(indexrelid) from pg_index where indrelid = any(oids) and (indexprs is not null or indpred is not null)),
  'indexes', array(select distinct substring(pg_get_indexdef(indexrelid) from ' USING .*') from pg_index where indrelid = any(oids) and (indisunique or indisexclusion)),
  'foreignKeys', array(select distinct jsonb_build_object('parent', lower(p.relname),
      'columns', ${namesIn('conrelid', 'conkey')}, 'parentColumns', ${namesIn('confrelid', 'confkey')})
    from pg_constraint join pg_class p on p.oid = any(confrelid || array(select relid::oid from pg_partition_ancestors(confrelid)))
    where conrelid = any(oids) and contype = 'f'),
  'upsertMayLock', has_table_privilege(t.oid, 'update') and not relrowsecurity
    and not exists (select from pg_trigger where tgrelid = t.oid and tgtype & ${perRow | onUpdate} = ${onUpdate})
    and (not exists (select from pg_publication) or relkind = 'r' and not relispartition and relreplident in ('d', 'f')
      and exists (select from pg_index where indrelid = t.oid and indisprimary and indimmediate)
      and not exists (select from pg_publication_rel r where prrelid = t.oid and coalesce(to_jsonb(r) ->> 'prqual', to_jsonb(r) ->> 'prattrs') is not null)),
  'isLockable', has_any_column_privilege(t.oid, 'update'),
  'cascades', (select json_build_object('onDelete', bool_or(confdeltype not in ('a', 'r')),
      'onUpdateOf', coalesce(array_agg(distinct attname) filter (where confupdtype not in ('a', 'r')), '{}'))
    from pg_constraint join pg_attribute on attrelid = confrelid and attnum = any(confkey)
    where confrelid = any(oids) and (confdeltype not in ('a', 'r') or confupdtype not in ('a', 'r')) having count(*) > 0),
  'deferred', case when exists (select from pg_trigger where tginitdeferred)
      and (${writesOtherRows} or ${triggerMayQuery} or exists (select from pg_trigger where tgrelid = any(oids) and ${isOwnTrigger}) and ${hasHiddenCall}) then 'triggers'
    else (select max(case contype when 't' then 'triggers' else 'keys' end) from pg_constraint
      where condeferred and (conrelid = any(oids) or confrelid = any(oids) and contype = 'f')) end,
  'changesSettings', ${writeChangesSettings},
  'readHasEffects', case when row_security_active(t.oid) then ${readHasEffectsSql} end,
  'isView', relkind in ('v', 'f'),
  'rewritesWrites', relhasrules and relkind <> 'v',
  'needsFallback', relkind not in ('r', 'p') or relhasrules or ${triggerMaySkip} or ${policyMaySkip}
    or ${writesPerStatement} or ${expressionUsesRows} or case when ${triggerNeedsOrder} then ${readsLastIdSql()} else false end,
  'needsOrder', ${triggerNeedsOrder},
  'hasRowSecurity', has_policies, 'bypassesRowSecurity', relrowsecurity and not has_policies,
  'hidesRows', row_security_active(t.oid) or not has_table_privilege(t.oid, 'select'),
  'readsOtherRows', row_security_active(t.oid) and (exists (select from pg_policy where polrelid = t.oid and polqual::text like '%{SUBLINK %')
    or ${callsOwnFunction(policies)}),
  'sideEffects', case
    when exists (select from pg_trigger where tgrelid = any(oids) and ${isOwnTrigger}) then 'has triggers'
    when relkind = 'p' or relhassubclass or exists (select from pg_inherits where inhrelid = t.oid) then 'is partitioned or inherited'
    when relkind <> 'r' or relhasrules then 'is a view, a foreign table or a table with rules'
    when has_policies then 'has row-level security'
    when exists ((${expressionsOf('t.oid')}) intersect (${settingExpressionsSql})) then 'has a default or a check that changes a setting'
    when ${callsOwnFunction(expressionsOf('t.oid'))} then 'has a default or a check that calls a function of your own' end)::text as facts
from pg_class t, lateral (select ${familyOf('t.oid')} as oids,
  t.relrowsecurity and (${forAnyRole} or row_security_active(t.oid)) as has_policies offset 0) as members where t.oid = ${oidOf(name)}`

interface TableDescription {
  readonly identity: string
  readonly version: string
  readonly triggersVersion: string
  readonly descendants: readonly string[]
  /** True if other tables inherit from this table. Unlike partitions, they may repeat its keys. */
  readonly hasInheritors: boolean
  readonly isUtf8: boolean
  readonly changesSettings?: boolean
  readonly readHasEffects?: boolean | null
  readonly isView: boolean
  readonly rewritesWrites: boolean
  readonly needsFallback: boolean
  readonly needsOrder: boolean
  readonly hasParent?: boolean
  readonly hasRowSecurity: boolean
  readonly bypassesRowSecurity: boolean
  readonly hidesRows: boolean
  readonly readsOtherRows: boolean
  readonly columns: readonly {
    readonly name: string
    readonly type: string
    readonly isNotNull: boolean
    readonly defaultSql: string | null
    readonly isComputed: boolean
    /** Set for a domain. */
    readonly baseType?: string | null
    readonly mayReplaceDefault: boolean
    /** The text of such a default depends on the search path, and needs privileges that the stored default does not. */
    readonly namesUserObject?: boolean | null
    /** True if a domain, a policy, or the column privileges of a handler's role may refuse another value than the default. */
    readonly isDefaultGuarded: boolean
    readonly labels: readonly string[]
    readonly isBinary?: boolean | null
    /** False if the column, or a unique index on it, may treat different strings as equal. */
    readonly isExact: boolean
    /** The column count of the column's widest index. A GIN index on `jsonb` does not count, because it takes any value. */
    readonly indexColumnsMax: number
    /** True if all indexes on this column are GIN indexes, which have an entry for each element of an array. */
    readonly hasOnlyGin?: boolean | null
    readonly sequence: string | null
  }[]
  readonly keys: readonly { readonly isPrimary: boolean; readonly isImmediate: boolean; readonly columns: readonly string[] }[]
  readonly checks: readonly string[]
  readonly indexes: readonly string[]
  readonly foreignKeys: readonly ForeignKey[]
  readonly upsertMayLock: boolean
  readonly isLockable: boolean
  readonly cascades: TableSchema['cascades']
  readonly deferred: 'keys' | 'triggers' | null
  readonly sideEffects: string | null
}

/** Removes the conditions that depend on the session's search path from the statement of `verify`. No snapshot affects them. */
export const withoutNameChecks = (sql: string): string => sql.replace(/to_regclass\(.*?\) = \d+::oid and /g, '')

export const tableCatalog: TableCatalog = {
  sortsNullsLast: true,
  prefetches: true,
  missesReplacedRows: ({ isLockable }) => isLockable === true,

  awaitPrepared: (database, tables) => runQuery(database, awaitPreparedSql(tables)),

  async describe(database, name, forAnyRole = false) {
    const [row] = await runQuery(database, describeQuery(name, forAnyRole))
    if (row === undefined) return null
    const table = JSON.parse(String(row['facts'])) as TableDescription
    const { identity, version, descendants, columns, keys, checks, indexes, foreignKeys, cascades, deferred, sideEffects } = table
    return {
      name,
      identity,
      version: sideEffects !== null || cascades !== null ? version + table.triggersVersion : version,
      descendants,
      hasParent: table.hasParent === true,
      changesSettings: table.changesSettings === true,
      readHasEffects: table.readHasEffects === true,
      readsLastId: readsLastId(columns, checks),
      isView: table.isView,
      rewritesWrites: table.rewritesWrites,
      needsFallback: table.needsFallback,
      needsOrder: table.needsOrder,
      hasRowSecurity: table.hasRowSecurity,
      bypassesRowSecurity: table.bypassesRowSecurity,
      hidesRows: table.hidesRows,
      readsOtherRows: table.readsOtherRows,
      columns: columnSchemasOf(
        columns.map((column) => ({
          ...column,
          defaultSql: withoutPlainCast(column),
          type: typeInTable(valueTypeOf(column), table),
          isInsertOnly: column.defaultSql === alwaysIdentity,
        })),
        checks,
        [...indexes, ...foreignKeys.flatMap((key) => key.columns)],
        /(?:clock|statement)_timestamp|timeofday|uuid\w*v[167]/,
      ),
      primaryKey: keys.find(({ isPrimary }) => isPrimary)?.columns ?? [],
      uniqueKeys: keys.filter(({ isImmediate }) => isImmediate).map((key) => key.columns),
      foreignKeys,
      sideEffects,
      upsertMayLock: table.upsertMayLock,
      isLockable: table.isLockable,
      deferred,
      cascades,
      timeDefaults: timeDefaultsOf(columns, checks, /triggers|view/.test(sideEffects ?? '') || table.rewritesWrites),
      hasTransactionClock: true,
      sequences: new Map(columns.flatMap((column) => (column.sequence === null ? [] : [[column.name, column.sequence]]))),
    }
  },

  // A trigger that is too new for `scopes/trigger-summary.ts` may have changed the search path.
  async isOpenToOthers(database, { name, identity }) {
    const isLocked = `relation = any(${familyOf(identity)}) and pid = pg_backend_pid() and mode = 'AccessExclusiveLock'`
    const isDeclared = name.includes('.') ? 'true' : `${oidOf(name)} = ${identity}::oid`
    const query = `select 1 where ${isDeclared} and not exists (select from pg_locks where ${isLocked})`
    return (await runQuery(database, query)).length > 0
  },

  isHidden: async (database, { name, identity }) =>
    (await runQuery(database, `select 1 where ${oidOf(name)} is distinct from ${identity}::oid`)).length > 0,

  async indexesOf(database, name) {
    const columns = `array(select coalesce(attname, '') from unnest((indkey::int2[])[:indnkeyatts - 1]) with ordinality k (n, place)
      left join pg_attribute on attrelid = indrelid and attnum = n order by place)`
    // Each partition may have indexes that its parent lacks.
    const [row] = await runQuery(
      database,
      `select to_json(array(select json_build_object('columns', ${columns}, 'isUnique', indisunique) from pg_index
        where indrelid = any(${familyOf(oidOf(name))}) and indisvalid))::text as indexes from pg_class where oid = ${oidOf(name)} and relkind in ('r', 'p', 'm')`,
    )
    return row === undefined ? null : { indexes: JSON.parse(String(row['indexes'])), table: quoteTableName(name), sqlOf: quoteIdentifier }
  },

  async readMayWrite(database, name) {
    const relation = literal(name.slice(name.lastIndexOf('.') + 1))
    const query = `select 1 from pg_class where relname in (${relation}::name, lower(${relation})::name)
      and case when relkind = 'v' or ${hasHiddenCall} then true when relrowsecurity then ${readHasEffectsSql} end`
    return (await runQuery(database, query)).length > 0
  },

  // This statement may share a message with COMMIT. So it must fail on the server if a definition has changed.
  verify(database, tables) {
    const text = versionChecks.getOrInsertComputed(tables, () => versionCheckOf(tables))
    return runQuery(database, text).then(([row]) => clockIn(row))
  },

  async nextIds(database, { name, identity, sequences }, column, count) {
    // Under another search path, the name may mean a table with another sequence. The sequence may also have been renamed.
    const known = literal(sequences?.get(column) ?? '')
    const sequence = `case when ${oidOf(name)} = ${identity}::oid and to_regclass(nullif(${known}, '')) is not null then ${known}
      else (select ${sequenceOfColumn} from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
        where attrelid = ${oidOf(name)} and attname = ${literal(column)}) end`
    // Unlike a query on pg_sequence, the function also sees an ALTER SEQUENCE for which `nextval` had to wait.
    const parts = [
      `select nextval(oid) as id, case when (pg_sequence_parameters(oid)).cycle_option then (pg_identify_object('pg_class'::regclass, oid, 0)).identity end as cycling
      from (select (${sequence})::text::regclass as oid offset 0) as sequence, generate_series(1, `,
      '::int)',
    ]
    const rows = await database.sql(Object.assign(parts, { raw: parts, isIdReservation: true }), count)
    const invalid = (message: string): HeadraceError => new HeadraceError('table-invalid', message, { details: { table: name } })
    const [{ id, cycling } = {}] = rows
    if (id === null)
      throw invalid(
        `nextId() needs a sequence, but '${name}' in the search path has none for '${column}'. Give that column a default with nextval(), also in a view.`,
      )
    if (typeof cycling === 'string')
      throw invalid(
        `nextId() would repeat ids of the table '${name}', because its sequence has CYCLE. Run ALTER SEQUENCE ${cycling} NO CYCLE.`,
      )
    return rows.map(({ id }) => BigInt(id as number))
  },
}

/** A cast to another type than the column's may change a literal default, as `inet` does in a text column. */
function withoutPlainCast({ defaultSql, type }: TableDescription['columns'][number]): string | null {
  if (/^ARRAY\[\]::[\w ."(),]+\[\]$/.test(defaultSql ?? '') && type.endsWith('[]')) return "'{}'"
  const [, value, cast = ''] = /^('[^']*')::(.*)$/.exec(defaultSql ?? '') ?? []
  const isPlain =
    cast === type.replace(/\([\d,]*\)/, '').replace(/^character$/, 'bpchar') ||
    /^(text|character varying|integer|bigint|numeric)$/.test(cast)
  return value !== undefined && isPlain ? value : defaultSql
}

function typeInTable(type: ValueType, { hasInheritors, isUtf8 }: TableDescription): ValueType {
  // Another encoding may lack a character, or count its bytes against the column's length.
  const isUncertain = (value: NonNull): boolean => typeof value === 'string' && /[^\t-~]/.test(value)
  const asciiOnly: Partial<ValueType> = {
    store: (value) => (isUncertain(value) ? unknown : type.store(value)),
    rank: (value) => (isUncertain(value) ? null : (type.rank?.(value) ?? null)),
  }
  return { ...type, ...(isUtf8 ? {} : asciiOnly), fold: hasInheritors ? () => null : type.fold }
}

/**
 * The total length of the values in an index entry that is assumed to fit. A B-tree entry holds 2,704 bytes, and only
 * the database knows whether longer values fit after compression.
 */
const indexedLengthMax = 800
const timestampMsMax = Date.UTC(10_000, 0, 1)

/** Returns null if the lower case depends on the locale, as it does outside printable ASCII and for the Turkish I. */
const foldCase = (stored: string): string | null => (/^[ -HJ-~]*$/.test(stored) ? stored.toLowerCase() : null)

/** The type `char(length)`, which fills each value up with spaces. */
function paddedText(length: number): ValueType {
  const { store, fold } = types.text(length)
  const pad = (text: string): string => text + ' '.repeat(length - [...text].length)
  return {
    store(value) {
      const stored = store(value)
      return stored === unknown ? unknown : pad(stored as string)
    },
    fold,
  }
}

type TypeFacts = Pick<TableDescription['columns'][number], 'type' | 'labels' | 'isExact' | 'isBinary' | 'indexColumnsMax' | 'hasOnlyGin'>

/** `type` includes the length or the precision. */
export function valueTypeOf({ type, labels, isExact, isBinary, indexColumnsMax, hasOnlyGin }: TypeFacts): ValueType {
  if (labels.length > 0)
    return { ...types.oneOf(labels), rank: (value) => (labels.includes(value as string) ? labels.indexOf(value as string) : null) }
  const [first, second] = /\((.*)\)/.exec(type)?.[1]?.split(',').map(Number) ?? []
  const lengthMax = indexColumnsMax > 0 ? indexedLengthMax / indexColumnsMax : 1_000_000
  const fold = isExact ? undefined : (): null => null
  // The binary form of an array or of JSON can take more room in an index than its text.
  const nestedLengthMax = lengthMax / 4
  if (type.endsWith('[]'))
    return arrayType(valueTypeOf({ type: type.slice(0, -2), labels, isExact, indexColumnsMax }), hasOnlyGin ? 250_000 : nestedLengthMax)
  switch (type.replace(/\([\d,]*\)/, '')) {
    case 'smallint':
      return types.signedInteger(16)
    case 'integer':
      return types.signedInteger(32)
    case 'bigint':
      return types.signedInteger(64)
    case 'numeric':
      return types.decimal(first, second)
    case 'double precision':
      return types.double
    case 'real':
      return types.float
    case 'json':
      return verbatimJson({ ...types.opaque, store: types.text(lengthMax).store })
    case 'jsonb':
      return printedJson(nestedLengthMax)
    case 'boolean':
      return types.boolean
    case 'text':
    case 'character varying':
      return { ...types.text(Math.min(first ?? lengthMax, lengthMax), fold), ...(isBinary === true && { rank: codePointRank }) }
    case 'character':
      return first !== undefined && first <= lengthMax && isExact ? paddedText(first) : types.opaque
    case 'citext':
      return types.text(lengthMax, fold ?? foldCase)
    case 'uuid':
      return types.uuid
    case 'bytea':
      return types.bytes(0, lengthMax)
    case 'date':
      return types.date
    case 'timestamp with time zone':
    case 'timestamp without time zone':
      return types.timestamp(first ?? 6, { round: Math.round, textOf: (isoText) => isoText }, timestampMsMax)
    default:
      return types.opaque
  }
}

const versionChecks = new WeakMap<readonly TableSchema[], string>()

function versionCheckOf(tables: readonly TableSchema[]): string {
  const conditions = tables.map(
    ({ name, identity, version, bypassesRowSecurity }) =>
      `${oidOf(name)} = ${identity}::oid and ${hasVersionSql(identity, version)}${bypassesRowSecurity ? ` and not row_security_active(${identity}::oid)` : ''}`,
  )
  return `${versionCheck} ${conditions.join(' and ')} then '1' else 'changed' end)::int${clockColumn(tables, clockSql, nowSql)}`
}
