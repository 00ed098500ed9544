/** The types of the columns of the app's tables: read once per table, and again when a statement shows that they have changed. */
import { HeadraceError } from '../../std/errors.ts'
import type { Row } from '../contract.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'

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
  readonly overrides: boolean
}

export type TableTypes = ReadonlyMap<string, ColumnType>

/** The columns of one table, by name, with their types. `$1`: the quoted name. */
const typesQuery = `
select a.attname as name, format_type(a.atttypid, -1) as type, t.typcategory in ('A', 'C') or t.typdelim <> ',' as is_array,
  coalesce(c.collisdeterministic, true)
    and a.atttypid in ('text'::regtype, 'varchar'::regtype, 'int2'::regtype, 'int4'::regtype, 'int8'::regtype) as is_exact,
  case when c.collprovider = 'd' then '"C"' else c.collnamespace::regnamespace || '.' || quote_ident(c.collname) end as collation,
  t.typcollation not in (a.attcollation, 100) as overrides
from pg_attribute a join pg_type t on t.oid = a.atttypid left join pg_collation c on c.oid = a.attcollation
where a.attrelid = to_regclass($1) and a.attnum > 0 and not a.attisdropped`

/** Tables kept; an app has fewer. */
const tablesMax = 1_000

/** SQLSTATEs of statements that may have been made for other types, or for another table: 22 is a value that does not fit. */
const typeTrouble = /^(22...|3F000|42703|42704|42804|42883|42P01|42P21|XX000)$/

/** Whether a statement may have failed by what was remembered of its table. */
export function mayBeOutdated(error: unknown): boolean {
  if (!HeadraceError.is(error)) return false
  const { details } = error
  return typeTrouble.test(String(details?.['sqlState'])) || details?.['table'] !== undefined
}

export class Catalog {
  readonly #known = new Map<string, TableTypes>()

  /**
   * `table` is quoted. Looked up when one of `columns` is not known: it may have
   * been added since. Asked through the connection of the branch, which may be the
   * only one there is.
   */
  async of(table: string, columns: readonly string[], connection: PostgresConnection, deadlineMs: number): Promise<TableTypes> {
    const known = this.#known.get(table)
    if (known !== undefined && columns.every((column) => known.has(column))) return known
    const { rows } = await connection.query(typesQuery, [table], 'statement', deadlineMs)
    const types = new Map(rows.map((row) => [String(row['name']), typeOf(row)]))
    if (types.size > 0) {
      if (this.#known.size >= tablesMax) this.#known.clear()
      this.#known.set(table, types)
    }
    return types
  }

  forget(table: string): void {
    this.#known.delete(`"${table}"`)
  }
}

function typeOf({ type, is_array, is_exact, collation, overrides }: Row): ColumnType {
  return {
    type: String(type),
    viaText: is_array === true,
    isExact: is_exact === true,
    collation: typeof collation === 'string' ? collation : null,
    overrides: overrides === true,
  }
}
