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
export function mayRepeat(key: readonly string[], rows: readonly Row[], types: TableTypes): boolean {
  if (rows.length < 2) return false
  for (const column of key) {
    const known = types.get(column)
    if (known?.isExact !== true) return true
    // The text '01' and the number 1 are one key of a column of integers, a date and its text one of a column of texts.
    const spelled = known.type.includes('int') ? 'string' : 'object'
    if (rows.some((row) => typeof row[column] === spelled)) return true
  }
  const seen = new Set<string>()
  for (const row of rows) seen.add(key.map((column) => String(row[column])).join('\0'))
  return seen.size < rows.length
}

/** Rows as a statement unnests them, numbered by `nth`. */
export interface GivenRows {
  /** Quoted. */
  readonly table: string
  /** Plain names. */
  readonly key: readonly string[]
  readonly rows: readonly Row[]
  readonly types: TableTypes
  /** The name of a column among the unnested ones. */
  place(column: string): string
}

export interface Groups {
  /** What follows GROUP BY. */
  readonly by: string
  /** What is selected for each column of the key. */
  readonly keys: ReadonlyMap<string, string>
}

/** Types of which equal values cannot be told apart, unlike 'Ann' and 'ann', or 1.5 and 1.50. */
const oneSpelling = new Set(['uuid', 'date', 'bytea', 'boolean'])

/** By type, the function that rounds a value as a column of some precision does. */
const rounding: ReadonlyMap<string, string> = new Map([
  ['numeric', 'numeric'],
  ['timestamp without time zone', 'timestamp'],
  ['timestamp with time zone', 'timestamptz'],
  ['time without time zone', 'time'],
  ['time with time zone', 'timetz'],
  ['interval', 'interval'],
])

/** Keys that are 'found' are compared as they are given. Those that are 'stored' are rounded first, and the first spelling stays. */
export function groupsOf(given: GivenRows, use: 'found' | 'stored'): Groups {
  const by: string[] = []
  const keys = new Map<string, string>()
  for (const column of given.key) {
    const known = given.types.get(column) as ColumnType
    const place = given.place(column)
    const compared = asInColumn(given, column, known, use)
    const isAny = compared === place && (use === 'found' || known.isExact || oneSpelling.has(known.type))
    by.push(compared)
    keys.set(column, isAny ? place : `(array_agg(${place} order by nth))[1] as ${place}`)
  }
  if (use === 'stored' && given.rows.some((row) => given.key.some((column) => row[column] === null))) by.push(nullsApart(given))
  return { by: by.join(', '), keys }
}

/** Follows a value whose type brings another collation than its column has: the server would not choose between them. */
export const overriding = ({ overrides, collation }: ColumnType): string => (overrides ? ` collate ${collation}` : '')

/** A value in the collation of its column, where that may matter. An expression has the collation of its part that has one. */
export function collated(value: string, table: string, column: string, known: ColumnType): string {
  if (known.overrides) return `${value}${overriding(known)}`
  return known.collation === null || known.isExact ? value : `coalesce(${value}, (select "${column}" from ${table} where false))`
}

function asInColumn({ table, place }: GivenRows, column: string, known: ColumnType, use: 'found' | 'stored'): string {
  const value = known.viaText ? `${place(column)}::${known.type}` : place(column)
  const round = rounding.get(known.type)
  if (use === 'found' || round === undefined) return collated(value, table, column, known)
  return `pg_catalog.${round}(${value}, (select atttypmod from pg_attribute where attrelid = '${table}'::regclass and attname = '${column}'))`
}

/** GROUP BY takes nulls for equal. A unique key does not, unless it is NULLS NOT DISTINCT, which servers before 15 do not know. */
function nullsApart({ table, key, place }: GivenRows): string {
  const numbers = `select attnum from pg_attribute where attrelid = indrelid and attname in ('${key.join("', '")}')`
  const notDistinct = `select from pg_index i where indrelid = '${table}'::regclass and to_jsonb(i) ->> 'indnullsnotdistinct' = 'true'
    and (indkey::int2[])[:indnkeyatts - 1] operator(pg_catalog.<@) array(${numbers})`
  return `case when num_nulls(${key.map(place).join(', ')}) > 0 and not exists (${notDistinct}) then nth end`
}
