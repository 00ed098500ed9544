/**
 * Determines which input rows of one call have the same key. Equality depends on the key column's type, collation and
 * precision, but the values of a parameter carry only the type.
 *
 * The generated SQL reads the collation and the precision from the table at execution time, so a migration that changes
 * them takes effect immediately.
 */
import type { Row } from '../../contract.ts'
import type { ColumnType, TableTypes } from '../catalog/table-metadata-cache.ts'
import { nameLiteral } from '../../../connections/postgres/schema.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

/** Returns false only if duplicates can be ruled out without querying the server. */
export function mayHaveDuplicateKeys(key: readonly string[], rows: readonly Row[], types: TableTypes): boolean {
  if (rows.length < 2) return false
  for (const column of key) {
    const columnType = types.get(column)
    if (columnType?.isExact !== true) return true
    // Different values can be the same key: '01' and 1 in an integer column, or a date and its string in a text column.
    const ambiguousType = columnType.type.includes('int') ? 'string' : 'object'
    if (rows.some((row) => typeof row[column] === ambiguousType)) return true
  }
  const seen = new Set<string>()
  for (const row of rows) seen.add(key.length === 1 ? String(row[key[0] as string]) : key.map((column) => String(row[column])).join('\0'))
  return seen.size < rows.length
}

/** Describes the input rows that a statement expands with UNNEST. The column `nth` numbers the rows. */
export interface InputRows {
  /** The quoted table name. */
  readonly table: string
  /** The unquoted names of the key columns. */
  readonly key: readonly string[]
  readonly rows: readonly Row[]
  readonly types: TableTypes
  /** Returns the alias that a column has in the output of UNNEST. */
  aliasOf(column: string): string
}

export interface KeyGroups {
  readonly groupBy: string
  /** The SELECT expression for each key column. */
  readonly keys: ReadonlyMap<string, string>
}

/** In other types, equal values can differ in form, such as 'Ann' and 'ann', or 1.5 and 1.50. */
const canonicalTypes = new Set(['uuid', 'date', 'bytea', 'boolean'])

/** The function that rounds a value of each type to a column's precision. */
const roundingFunctions: ReadonlyMap<string, string> = new Map([
  ['numeric', 'numeric'],
  ['timestamp without time zone', 'timestamp'],
  ['timestamp with time zone', 'timestamptz'],
  ['time without time zone', 'time'],
  ['time with time zone', 'timetz'],
  ['interval', 'interval'],
])

/**
 * Builds the SQL that groups the input rows by key. If `use` is 'found', the keys are used to find rows, and are
 * compared as given. If it is 'stored', the keys will be inserted, so they are first rounded to the column's precision.
 * If equal keys are written differently, such as 1.0 and 1.00, the key of the first row is stored.
 */
export function groupsOf(input: InputRows, use: 'found' | 'stored'): KeyGroups {
  const groupBy: string[] = []
  const keys = new Map<string, string>()
  for (const column of input.key) {
    const columnType = input.types.get(column) as ColumnType
    const alias = input.aliasOf(column)
    const compared = asInColumn(input, column, columnType, use)
    const isGroupValue = compared === alias && (use === 'found' || columnType.isExact || canonicalTypes.has(columnType.type))
    groupBy.push(compared)
    keys.set(column, isGroupValue ? alias : `(array_agg(${alias} order by nth))[1] as ${alias}`)
  }
  if (use === 'stored' && input.rows.some((row) => input.key.some((column) => row[column] === null))) groupBy.push(nullsDistinctSql(input))
  return { groupBy: groupBy.join(', '), keys }
}

/** If a value's type and its column have different collations, the server refuses to choose without this clause. */
export const collateClause = ({ overridesCollation, collation }: ColumnType): string => (overridesCollation ? ` collate ${collation}` : '')

/**
 * Applies the column's collation, if that can affect comparisons. The COALESCE works because an expression inherits the
 * collation of the operand that has one.
 */
export function inColumnCollation(value: string, table: string, column: string, columnType: ColumnType): string {
  if (columnType.overridesCollation) return `${value}${collateClause(columnType)}`
  return columnType.collation === null || columnType.isExact
    ? value
    : `coalesce(${value}, (select ${quoteIdentifier(column)} from ${table} where false))`
}

/** Returns an SQL expression for an input row's value, as the column would compare it ('found') or store it ('stored'). */
export function asInColumn({ table, aliasOf }: InputRows, column: string, columnType: ColumnType, use: 'found' | 'stored'): string {
  const value = columnType.viaText ? `${aliasOf(column)}::${columnType.type}` : aliasOf(column)
  const round = roundingFunctions.get(columnType.type)
  if (use === 'found' || round === undefined) return inColumnCollation(value, table, column, columnType)
  if (columnType.domainModifier !== null) return `pg_catalog.${round}(${value}, ${columnType.domainModifier})`
  return `pg_catalog.${round}(${value}, (select atttypmod from pg_attribute where attrelid = ${nameLiteral(table)}::regclass and attname = ${nameLiteral(column)}))`
}

/** Returns a GROUP BY expression that keeps rows with a null key in separate groups, unless the index treats nulls as equal. */
const nullsDistinctSql = (input: InputRows): string =>
  `case when num_nulls(${input.key.map(input.aliasOf).join(', ')}) > 0 and not ${nullsAreEqualSql(input)} then nth end`

/** True in SQL if the key's unique index is NULLS NOT DISTINCT. Servers before PostgreSQL 15 do not have that option. */
export function nullsAreEqualSql({ table, key }: InputRows): string {
  const numbers = `select attnum from pg_attribute where attrelid = indrelid and attname in (${key.map(nameLiteral).join(', ')})`
  return `exists (select from pg_index i where indrelid = ${nameLiteral(table)}::regclass and to_jsonb(i) ->> 'indnullsnotdistinct' = 'true'
    and (indkey::int2[])[:indnkeyatts - 1] operator(pg_catalog.<@) array(${numbers}))`
}
