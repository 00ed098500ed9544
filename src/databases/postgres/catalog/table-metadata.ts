/**
 * Caches the column types and unique keys of the app's tables. A table's metadata is read once, and is reloaded when a
 * statement shows that the table has changed.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'

export interface ColumnType {
  /** The type name, as it is written in a cast. */
  readonly type: string
  /**
   * True if the column's values must be sent as a `text[]` parameter, and cast afterwards. This is needed for arrays
   * (an array of arrays is one multidimensional array), for boxes (their arrays are not comma-separated), and for
   * composite types (UNNEST expands them into columns).
   */
  readonly viaText: boolean
  /** True if two values of the column are equal exactly when their text forms are identical. */
  readonly isExact: boolean
  /**
   * The collation name, as it is written after COLLATE. "C" is used in place of the database's default collation. Null
   * if the type has no collation.
   */
  readonly collation: string | null
  /** True if the column's type has its own collation, and the column uses a different collation. */
  readonly overridesCollation: boolean
  /** The SQL expression for the column's value in a new row that omits the column. */
  readonly defaultSql: string
  /** True for a generated column, whose `defaultSql` is computed from other columns. */
  readonly isGenerated: boolean
  /** True if an UPDATE may set the column to its current value, and no unique index or trigger lists the column. */
  readonly allowsNoopUpdate: boolean
}

export type TableTypes = ReadonlyMap<string, ColumnType>

export interface UniqueKey {
  readonly columns: readonly string[]
  /** The WHERE condition of a partial index, or null if the index covers all rows. */
  readonly predicate: string | null
  readonly isPrimary: boolean
}

export interface TableMetadata {
  readonly types: TableTypes
  /** The unique indexes on plain columns. Indexes on expressions are not included. */
  readonly uniqueKeys: readonly UniqueKey[]
}

/**
 * Selects one row per column of a table, with the column's name and type. Every row also contains all unique keys of
 * the table. `$1` is the quoted table name.
 */
const typesQuery = `
select a.attname as name, format_type(a.atttypid, -1) as type, t.typcategory in ('A', 'C') or t.typdelim <> ',' as is_array,
  coalesce(c.collisdeterministic, true)
    and a.atttypid in ('text'::regtype, 'varchar'::regtype, 'int2'::regtype, 'int4'::regtype, 'int8'::regtype) as is_exact,
  case when c.collprovider = 'd' then '"C"' else c.collnamespace::regnamespace || '.' || quote_ident(c.collname) end as collation,
  t.typcollation not in (a.attcollation, 100) as overrides,
  coalesce(pg_get_expr(d.adbin, d.adrelid), pg_get_expr(t.typdefaultbin, 0)) as otherwise, a.attgenerated <> '' as is_generated,
  a.attgenerated = '' and a.attidentity = ''
    and has_column_privilege(a.attrelid, a.attnum, 'update') and has_column_privilege(a.attrelid, a.attnum, 'select')
    and not exists (select from pg_index where indrelid = a.attrelid and indisunique and a.attnum = any(indkey::int2[]))
    and not exists (select from pg_trigger where tgrelid = a.attrelid and a.attnum = any(tgattr::int2[])) as is_spare,
  (select json_agg(json_build_object(
      'columns', array(select attname from pg_attribute where attrelid = indrelid and attnum = any((indkey::int2[])[:indnkeyatts - 1])),
      'predicate', pg_get_expr(indpred, indrelid), 'isPrimary', indisprimary) order by indexrelid)
    from pg_index where indrelid = to_regclass($1) and indisunique and indisvalid and indexprs is null) as unique_keys
from pg_attribute a join pg_type t on t.oid = a.atttypid left join pg_collation c on c.oid = a.attcollation
  left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
where a.attrelid = to_regclass($1) and a.attnum > 0 and not a.attisdropped`

/** The maximum number of tables in the cache. An app is expected to have fewer tables. */
const tablesMax = 1_000

/**
 * The SQLSTATE codes which suggest that a statement was built from outdated column types, or for a table that has since
 * been replaced. Class 22 means that a value does not fit its type.
 */
const staleTypeStates = /^(22...|3F000|42703|42704|42804|42883|42P01|42P10|42P21|XX000)$/

/**
 * The SQLSTATE codes for a row that was changed twice and for a duplicate key. They suggest that an upsert was built
 * for partial indexes that have since changed.
 */
const staleIndexStates = /^(21000|23505)$/

export class TableMetadataCache {
  readonly #tables = new Map<string, TableMetadata>()

  /**
   * Returns the metadata of a table, whose name must be quoted. Reloads the metadata if one of `columns` is unknown,
   * because the column may have been added recently. The catalog query uses the caller's connection, because the pool
   * may have no other connection.
   */
  async get(table: string, columns: readonly string[], connection: PostgresConnection, deadlineMs: number): Promise<TableMetadata> {
    const cached = this.#tables.get(table)
    if (cached !== undefined && columns.every((column) => cached.types.has(column))) return cached
    const { rows } = await connection.query(typesQuery, [table], 'statement', deadlineMs)
    const types = new Map(rows.map((row) => [String(row['name']), typeOf(row)]))
    const found: TableMetadata = { types, uniqueKeys: JSON.parse(String(rows[0]?.['unique_keys'] ?? '[]')) as UniqueKey[] }
    if (types.size > 0) {
      if (this.#tables.size >= tablesMax) this.#tables.clear()
      this.#tables.set(table, found)
    }
    return found
  }

  /** Invalidates a table's cached metadata if stale metadata may have caused the error. Returns true in that case. */
  invalidateOnError(error: unknown, table: string): boolean {
    if (!HeadraceError.is(error)) return false
    const quoted = `"${table.replace('.', '"."')}"`
    const state = String(error.details?.['sqlState'])
    const isIndexError =
      staleIndexStates.test(state) && this.#tables.get(quoted)?.uniqueKeys.some(({ predicate }) => predicate !== null) === true
    const mayBeOutdated = isIndexError || staleTypeStates.test(state) || error.details?.['table'] !== undefined
    if (mayBeOutdated) this.#tables.delete(quoted)
    return mayBeOutdated
  }
}

function typeOf({ type, is_array, is_exact, collation, overrides, otherwise, is_generated, is_spare }: Row): ColumnType {
  return {
    type: String(type),
    viaText: is_array === true,
    isExact: is_exact === true,
    collation: typeof collation === 'string' ? collation : null,
    overridesCollation: overrides === true,
    defaultSql: String(otherwise ?? 'null'),
    isGenerated: is_generated === true,
    allowsNoopUpdate: is_spare === true,
  }
}
