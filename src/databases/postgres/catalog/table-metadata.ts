/** The columns and unique keys of the app's tables: read once per table, and again when a statement shows that they have changed. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'

export interface ColumnType {
  /** As it is written in a cast. */
  readonly type: string
  /** Its values travel as an array of texts: an array of arrays is another thing, one of boxes is written without commas, and UNNEST spreads a composite. */
  readonly viaText: boolean
  /** Two values are equal exactly when they are the same text. */
  readonly isExact: boolean
  /** As it is written after COLLATE, with "C" for that of the database; null: the type has none. */
  readonly collation: string | null
  /** Its type brings another collation than the column has. */
  readonly overridesCollation: boolean
  /** The expression that a new row gets where the column is not given. */
  readonly defaultSql: string
  /** `otherwise` is made of other columns. */
  readonly isGenerated: boolean
  /** It may be set to itself, and neither a unique index nor a trigger names it. */
  readonly allowsNoopUpdate: boolean
}

export type TableTypes = ReadonlyMap<string, ColumnType>

export interface UniqueKey {
  readonly columns: readonly string[]
  /** Of a partial index; null: it has all rows. */
  readonly predicate: string | null
  readonly isPrimary: boolean
}

export interface TableMetadata {
  readonly types: TableTypes
  /** Those that are made of columns alone. */
  readonly uniqueKeys: readonly UniqueKey[]
}

/** The columns of one table, by name, with their types; each has all unique keys beside it. `$1`: the quoted name. */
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

/** Tables kept; an app has fewer. */
const tablesMax = 1_000

/** SQLSTATEs of statements that may have been made for other types, or for another table: 22 is a value that does not fit. */
const staleTypeStates = /^(22...|3F000|42703|42704|42804|42883|42P01|42P10|42P21|XX000)$/

/** A row that was changed twice, and a duplicate key: an upsert may have been made for other partial indexes. */
const staleIndexStates = /^(21000|23505)$/

export class TableMetadataCache {
  readonly #tables = new Map<string, TableMetadata>()

  /**
   * `table` is quoted. Looked up when one of `columns` is not known: it may have
   * been added since. Asked through the connection of the branch, which may be the
   * only one there is.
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

  /** Forgets a table if its statement may have failed by what was remembered of it, and says whether it may have. */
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
