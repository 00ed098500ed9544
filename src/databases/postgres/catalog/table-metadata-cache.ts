/**
 * Caches the column types, unique keys and constraints of the app's tables. A table's metadata is read once, and is
 * reloaded when a statement shows that the table has changed.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import type { ValueType } from '../../table-contract.ts'
import { type ColumnConstraints, type ConstraintTexts, constraintsOf } from './column-constraints.ts'
import { valueTypeOf } from './declared-tables.ts'
import { familyOf } from './table-version.ts'
import { quoteTableName } from '../../../std/text/sql-names.ts'
import { isOwnTrigger } from './own-triggers.ts'

export interface ColumnType {
  /**
   * The type that values are cast to. For a domain, this is the base type, so that the domain's constraints apply when
   * a value is stored, and not to an amount or a search value.
   */
  readonly type: string
  /** The column's own type, which may be a domain. */
  readonly declaredType: string
  /** The type modifier of the column's domain, which encodes a length or a precision. Null if the type is no domain. */
  readonly domainModifier: number | null
  readonly valueType: ValueType
  /** True if the column refuses values above a declared length or number of digits. */
  readonly hasSizeLimit: boolean
  /** The number of decimal places to which a `numeric` column rounds. Null if the column declares none. */
  readonly scale: number | null
  /** True for a timestamp column that is more precise than a millisecond. */
  readonly keepsMicroseconds: boolean
  readonly isNotNull: boolean
  readonly constraints: ColumnConstraints
  /**
   * True if the column's values must be sent as a `text[]` parameter, and cast afterwards. This is needed for arrays
   * (an array of arrays is one multidimensional array), for boxes (their arrays are not comma-separated), and for
   * composite types (UNNEST expands them into columns).
   */
  readonly viaText: boolean
  /** True if two values of the column are equal exactly when their text forms are identical. */
  readonly isExact: boolean
  /** The name as it is written after COLLATE, with "C" for the database's default. Null if the type has no collation. */
  readonly collation: string | null
  /** True if the column's type has its own collation, and the column uses a different collation. */
  readonly overridesCollation: boolean
  /** The SQL expression for the column's value in a new row that omits the column. */
  readonly defaultSql: string
  /** True for a generated column, whose `defaultSql` is computed from other columns. */
  readonly isGenerated: boolean
  /** True for a column that is `generated always as identity`. An UPDATE cannot set such a column. */
  readonly isAlwaysIdentity: boolean
  /** True if an UPDATE may set the column to its current value, and no unique index or trigger lists the column. */
  readonly allowsNoopUpdate: boolean
}

export type TableTypes = ReadonlyMap<string, ColumnType>

export interface UniqueKey {
  readonly columns: readonly string[]
  /** The WHERE condition of a partial index, or null if the index covers all rows. */
  readonly predicate: string | null
  readonly isPrimary: boolean
  /** True if the key is declared WITHOUT OVERLAPS. */
  readonly hasPeriod: boolean
}

export interface TableMetadata {
  readonly types: TableTypes
  /** The unique indexes on plain columns. Indexes on expressions are not included. */
  readonly uniqueKeys: readonly UniqueKey[]
  /** True if a trigger or a rule runs for each updated row, and for a view or a foreign table, whose checks are unknown. */
  readonly seesEveryUpdate: boolean
  /** The value that `definitionChecksum` had when the metadata was read. */
  readonly checksum: string
  /** The value that `primaryKeyChecksum` had when the metadata was read. */
  readonly primaryKeyChecksum: string
  /** True if the table has partitions or inheritance children, or has had them. */
  readonly hasChildren: boolean
  readonly isView: boolean
  /** The decimal separator of the server's `lc_monetary`. Present only if the table has a `money` column. */
  readonly moneySeparator?: string
  /** The number of decimal places of `money` values. */
  readonly moneyScale?: number
}

/** The OIDs of `timestamp`, `timestamptz` and `numeric`. */
const roundedTypeOids = '1114, 1184, 1700'
/** Hashes a check's expression without its text positions, so that equal tables in the schemas of different tenants agree. */
const checkHash = "hashtext(regexp_replace(conbin::text collate \"C\", 'location [0-9-]+', '', 'g'))"

/**
 * Builds a query for a number that changes with a table's constraints, unique indexes and triggers, with the precision
 * of its timestamps and decimals, and with its generated columns. Domains count only if `hasDomains` is true, and
 * partitions only if `hasChildren` is true. One more partition of the same kind leaves the number unchanged.
 */
export function definitionChecksum(oid: string, hasDomains: boolean, hasChildren: boolean): string {
  const tables = hasChildren ? `any(${familyOf(oid)})` : oid
  const parts = [
    `select distinct case contype when 'c' then ${checkHash} else hashtext(conkey::text) end from pg_constraint where conrelid = ${tables} and contype in ('c', 'f')`,
    `select distinct hashtext(concat(indkey, indisprimary, indpred is null)) from pg_index where indrelid = ${tables} and (indisunique or indisexclusion)`,
    `select distinct tgtype from pg_trigger where tgrelid = ${tables} and ${isOwnTrigger}`,
    `select hashtext(concat(relhasrules, relrowsecurity, ${hasChildren ? 'true' : 'relhassubclass'})) from pg_class where oid = ${oid}`,
    `select hashtext(concat(attnum, attnotnull, attgenerated <> '' or attidentity = 'a', case when atttypid in (${roundedTypeOids}) then atttypmod end)) from pg_attribute where attrelid = ${oid} and attnum > 0 and (attnotnull or attgenerated <> '' or atttypid in (${roundedTypeOids}))`,
  ]
  const ofDomains = `select ${checkHash} from pg_constraint where contype = 'c' and contypid = any(array(select nullif(atttypid, 0) from pg_attribute where attrelid = ${oid}))`
  return `select coalesce(sum(n), 0) from (${[...parts, ...(hasDomains ? [ofDomains] : [])].join(' union all ')}) as parts (n)`
}

/** Builds a query for a number that changes with the names of the columns in a table's primary key. */
export const primaryKeyChecksum = (oid: string): string =>
  `select coalesce(sum(hashtext(attname::text collate "C")), 0) from pg_attribute where attrelid = ${oid} and attnum = any((select (indkey::int2[])[:indnkeyatts - 1] from pg_index where indrelid = ${oid} and indisprimary)::int2[])`

/** A subquery for the constraints of the table `$1`, including those of its partitions. */
const constraintsQuery = `with tables as (select ${familyOf('to_regclass($1)')} as oids)
  select json_build_object(
    'checks', array(select pg_get_constraintdef(oid) from pg_constraint where conrelid = any(oids) and contype = 'c'
      union select concat_ws(' ', 'policy', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) from pg_policy where polrelid = any(oids)),
    'uniqueIndexes', array(select substring(pg_get_indexdef(indexrelid) from ' USING .*') from pg_index where indrelid = any(oids) and indisunique),
    'foreignKeys', array(select split_part(pg_get_constraintdef(oid), ' REFERENCES ', 1) from pg_constraint where conrelid = any(oids) and contype = 'f'),
    'exclusions', array(select substring(pg_get_indexdef(indexrelid) from ' USING .*') from pg_index where indrelid = any(oids) and indisexclusion),
    'isView', exists (select from pg_class where oid = any(oids) and relkind = 'v'),
    'seesEveryUpdate', exists (select from pg_class where oid = any(oids) and (relhasrules or relkind = 'f'))
      or exists (select from pg_trigger where tgrelid = any(oids) and ${isOwnTrigger} and tgtype & 16 <> 0)) from tables`

const hasChildrenSql = '(select relhassubclass from pg_class where oid = to_regclass($1))'

/**
 * Selects one row per column of the quoted table `$1`, each with the keys and constraints of the whole table. `t` is
 * the column's type, and `b` is the type that remains when all domains are resolved.
 */
const typesQuery = `
select a.attname as name, format_type(b.oid, -1) as type, format_type(t.oid, -1) as declared, format_type(b.oid, base.modifier) as sized,
  case when t.typtype = 'd' then base.modifier end as domain_modifier, base.not_null, a.attidentity = 'a' as is_identity,
  (select json_agg(pg_get_constraintdef(oid)) from pg_constraint where contypid = any(base.domains) and contype = 'c') as domain_checks,
  (select json_agg(enumlabel) from pg_enum where enumtypid = b.oid) as labels,
  b.typcategory in ('A', 'C') or b.typdelim <> ',' as is_array, c.collisdeterministic as is_deterministic,
  coalesce(c.collisdeterministic, true)
    and b.oid in ('text'::regtype, 'varchar'::regtype, 'int2'::regtype, 'int4'::regtype, 'int8'::regtype) as is_exact,
  case when c.collprovider = 'd' then '"C"' else c.collnamespace::regnamespace || '.' || quote_ident(c.collname) end as collation,
  b.typcollation not in (a.attcollation, 100) as overrides,
  coalesce(pg_get_expr(d.adbin, d.adrelid), pg_get_expr(t.typdefaultbin, 0)) as otherwise, a.attgenerated <> '' as is_generated,
  a.attgenerated = '' and a.attidentity = ''
    and has_column_privilege(a.attrelid, a.attnum, 'update') and has_column_privilege(a.attrelid, a.attnum, 'select')
    and not exists (select from pg_index where indrelid = a.attrelid and indisunique and a.attnum = any(indkey::int2[]))
    and not exists (select from pg_trigger where tgrelid = a.attrelid and a.attnum = any(tgattr::int2[])) as is_spare,
  (select json_agg(json_build_object(
      'columns', array(select attname from pg_attribute where attrelid = indrelid and attnum = any((indkey::int2[])[:indnkeyatts - 1])),
      'predicate', pg_get_expr(indpred, indrelid), 'isPrimary', indisprimary, 'hasPeriod', indisexclusion) order by indexrelid)
    from pg_index where indrelid = to_regclass($1) and indisunique and indisvalid and indexprs is null) as unique_keys,
  (${constraintsQuery}) as constraints,
  ${hasChildrenSql} as has_children, (${primaryKeyChecksum('to_regclass($1)')}) as primary_key_checksum,
  case when ${hasChildrenSql} then (${definitionChecksum('to_regclass($1)', true, true)})
    else (${definitionChecksum('to_regclass($1)', true, false)}) end as checksum
from pg_attribute a join pg_type t on t.oid = a.atttypid left join pg_collation c on c.oid = a.attcollation
  left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
  cross join lateral (with recursive chain (oid, modifier, not_null, domains) as (select a.atttypid, a.atttypmod, a.attnotnull, '{}'::oid[]
      union all select typbasetype, greatest(modifier, typtypmod), not_null or typnotnull, domains || chain.oid
      from chain join pg_type on pg_type.oid = chain.oid where typtype = 'd')
    select * from chain order by cardinality(domains) desc limit 1) as base
  join pg_type b on b.oid = base.oid
where a.attrelid = to_regclass($1) and a.attnum > 0 and not a.attisdropped`

/** Selects the decimal separator and the scale of `money` values. A currency without fractions prints no separator. */
const moneySeparatorQuery = "select coalesce(substring(1.5::money::text from '1([^0-9])5'), '.') as separator, scale(1::money::numeric)"

const tablesMax = 1_000

/** These codes suggest outdated column types, or a replaced table. Class 22 means that a value does not fit its type. */
const staleTypeStates = /^(22...|3F000|42703|42704|42804|42883|42P01|42P10|42P21|XX000)$/

/** A row that was changed twice, or a duplicate key, suggests that an upsert was built for outdated partial indexes. */
const staleIndexStates = /^(21000|23505)$/

export class TableMetadataCache {
  readonly #tables = new Map<string, TableMetadata>()

  /**
   * `table` must be quoted. Reloads the metadata if one of `columns` is unknown, because it may have been added
   * recently. The query uses the caller's connection, because the pool may have no other.
   */
  async get(table: string, columns: readonly string[], connection: PostgresConnection, deadlineMs: number): Promise<TableMetadata> {
    const cached = this.#tables.get(table)
    if (cached !== undefined && columns.every((column) => cached.types.has(column))) return cached
    const { rows } = await connection.query(typesQuery, [table], 'statement', deadlineMs)
    let found = metadataOf(rows)
    if (rows.some(({ type }) => type === 'money')) {
      const [money] = (await connection.query(moneySeparatorQuery, [], 'statement', deadlineMs)).rows
      found = { ...found, moneySeparator: String(money?.['separator']), moneyScale: Number(money?.['scale']) }
    }
    if (found.types.size > 0) {
      if (this.#tables.size >= tablesMax) this.#tables.clear()
      this.#tables.set(table, found)
    }
    return found
  }

  /** Returns true if stale metadata may have caused the error. */
  invalidateOnError(error: unknown, table: string): boolean {
    if (!HeadraceError.is(error)) return false
    const quoted = quoteTableName(table)
    const state = String(error.details?.['sqlState'])
    const isIndexError =
      staleIndexStates.test(state) && this.#tables.get(quoted)?.uniqueKeys.some(({ predicate }) => predicate !== null) === true
    const mayBeOutdated = isIndexError || staleTypeStates.test(state) || error.details?.['table'] !== undefined
    if (mayBeOutdated) this.#tables.delete(quoted)
    return mayBeOutdated
  }
}

const parsed = <T>(json: Row[string] | undefined, otherwise: T): T => (typeof json === 'string' ? (JSON.parse(json) as T) : otherwise)

function metadataOf(rows: readonly Row[]): TableMetadata {
  const { unique_keys, constraints, checksum, primary_key_checksum, has_children } = rows[0] ?? {}
  const texts = parsed<ConstraintTexts & { readonly seesEveryUpdate?: boolean; readonly isView?: boolean }>(constraints, {})
  const columns = rows.map(({ name, domain_checks, is_generated, otherwise }) => ({
    name: String(name),
    domainChecks: parsed<string[]>(domain_checks, []),
    generatedAs: is_generated === true ? String(otherwise) : null,
  }))
  const constraintsOfColumn = constraintsOf(columns, texts)
  return {
    types: new Map(rows.map((row) => [String(row['name']), typeOf(row, constraintsOfColumn(String(row['name'])))])),
    uniqueKeys: parsed<UniqueKey[]>(unique_keys, []),
    seesEveryUpdate: texts.seesEveryUpdate === true,
    checksum: String(checksum ?? 0),
    primaryKeyChecksum: String(primary_key_checksum ?? 0),
    hasChildren: has_children === true,
    isView: texts.isView === true,
  }
}

function typeOf(row: Row, constraints: ColumnConstraints): ColumnType {
  const { type, declared = type, sized = type, domain_modifier, labels, not_null, is_identity, is_deterministic } = row
  const { is_array, is_exact, collation, overrides, otherwise, is_generated, is_spare } = row
  const scale = /^numeric\(\d+,(-?\d+)\)$/.exec(String(sized))?.[1]
  return {
    type: String(type),
    declaredType: String(declared),
    domainModifier: typeof domain_modifier === 'number' ? domain_modifier : null,
    valueType: valueTypeOf({ type: String(sized), labels: parsed(labels, []), isExact: is_deterministic !== false, indexColumnsMax: 0 }),
    hasSizeLimit: /^(character|numeric|bit)\b.*\(/.test(String(sized)),
    scale: scale === undefined ? null : Number(scale),
    keepsMicroseconds: /^timestamp(\([456]\))? with/.test(String(sized)),
    isNotNull: not_null === true,
    constraints,
    viaText: is_array === true,
    isExact: is_exact === true,
    collation: typeof collation === 'string' ? collation : null,
    overridesCollation: overrides === true,
    defaultSql: String(otherwise ?? 'null'),
    isGenerated: is_generated === true,
    isAlwaysIdentity: is_identity === true,
    allowsNoopUpdate: is_spare === true,
  }
}
