/**
 * Which rows of one call are for the same key. The column says so, by its type, its
 * collation and its precision; the values of a parameter have only the first.
 *
 * Collation and precision are taken from the table when the statement runs, so a
 * migration that changes them is followed at once.
 */
import type { Row } from '../../contract.ts'
import type { ColumnType, TableTypes } from '../catalog/table-metadata.ts'

/** False only when it is sure without the server that no two rows are for one key. */
export function mayHaveDuplicateKeys(key: readonly string[], rows: readonly Row[], types: TableTypes): boolean {
  if (rows.length < 2) return false
  for (const column of key) {
    const columnType = types.get(column)
    if (columnType?.isExact !== true) return true
    // The text '01' and the number 1 are one key of a column of integers, a date and its text one of a column of texts.
    const ambiguousType = columnType.type.includes('int') ? 'string' : 'object'
    if (rows.some((row) => typeof row[column] === ambiguousType)) return true
  }
  const seen = new Set<string>()
  for (const row of rows) seen.add(key.map((column) => String(row[column])).join('\0'))
  return seen.size < rows.length
}

/** Rows as a statement unnests them, numbered by `nth`. */
export interface InputRows {
  /** Quoted. */
  readonly table: string
  /** Plain names. */
  readonly key: readonly string[]
  readonly rows: readonly Row[]
  readonly types: TableTypes
  /** The name of a column among the unnested ones. */
  aliasOf(column: string): string
}

export interface KeyGroups {
  /** What follows GROUP BY. */
  readonly groupBy: string
  /** What is selected for each column of the key. */
  readonly keys: ReadonlyMap<string, string>
}

/** Types of which equal values cannot be told apart, unlike 'Ann' and 'ann', or 1.5 and 1.50. */
const canonicalTypes = new Set(['uuid', 'date', 'bytea', 'boolean'])

/** By type, the function that rounds a value as a column of some precision does. */
const roundingFunctions: ReadonlyMap<string, string> = new Map([
  ['numeric', 'numeric'],
  ['timestamp without time zone', 'timestamp'],
  ['timestamp with time zone', 'timestamptz'],
  ['time without time zone', 'time'],
  ['time with time zone', 'timetz'],
  ['interval', 'interval'],
])

/** Keys that are 'found' are compared as they are given. Those that are 'stored' are rounded first, and the first spelling stays. */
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

/** Follows a value whose type brings another collation than its column has: the server would not choose between them. */
export const collateClause = ({ overridesCollation, collation }: ColumnType): string => (overridesCollation ? ` collate ${collation}` : '')

/** A value in the collation of its column, where that may matter. An expression has the collation of its part that has one. */
export function inColumnCollation(value: string, table: string, column: string, columnType: ColumnType): string {
  if (columnType.overridesCollation) return `${value}${collateClause(columnType)}`
  return columnType.collation === null || columnType.isExact ? value : `coalesce(${value}, (select "${column}" from ${table} where false))`
}

function asInColumn({ table, aliasOf }: InputRows, column: string, columnType: ColumnType, use: 'found' | 'stored'): string {
  const value = columnType.viaText ? `${aliasOf(column)}::${columnType.type}` : aliasOf(column)
  const round = roundingFunctions.get(columnType.type)
  if (use === 'found' || round === undefined) return inColumnCollation(value, table, column, columnType)
  return `pg_catalog.${round}(${value}, (select atttypmod from pg_attribute where attrelid = '${table}'::regclass and attname = '${column}'))`
}

/** GROUP BY takes nulls for equal. A unique key does not, unless it is NULLS NOT DISTINCT, which servers before 15 do not know. */
function nullsDistinctSql({ table, key, aliasOf }: InputRows): string {
  const numbers = `select attnum from pg_attribute where attrelid = indrelid and attname in ('${key.join("', '")}')`
  const notDistinct = `select from pg_index i where indrelid = '${table}'::regclass and to_jsonb(i) ->> 'indnullsnotdistinct' = 'true'
    and (indkey::int2[])[:indnkeyatts - 1] operator(pg_catalog.<@) array(${numbers})`
  return `case when num_nulls(${key.map(aliasOf).join(', ')}) > 0 and not exists (${notDistinct}) then nth end`
}
