/** Contains the engine-independent code for describing a table's schema. */
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ReadDatabase, Row, SqlValue } from '../contract.ts'
import { anySequence, type ColumnSchema, type Predicted, unknown, type ValueType } from '../table-contract.ts'

export interface ColumnMetadata {
  readonly name: string
  readonly type: ValueType
  readonly isNotNull: boolean
  /** The column's default value as an SQL expression, or null if the column has no default. */
  readonly defaultSql: string | null
  readonly isComputed: boolean
  readonly isInsertOnly?: boolean
  /** The qualified name of the column's sequence, which an identity column's default does not show. */
  readonly sequence?: string | null
}

/**
 * `checks` contains the SQL of check constraints, generated columns and expression indexes. `relations` contains the
 * SQL of unique indexes and foreign keys, or the names of their columns. A column is assumed to be used by every SQL
 * text that contains its name. `runningClock` matches the defaults that are `readsClock`.
 */
export function columnSchemasOf(
  metadata: readonly ColumnMetadata[],
  checks: readonly string[],
  relations: readonly string[],
  runningClock = /time|date|now|julianday|unixepoch|uuid/i,
): Map<string, ColumnSchema> {
  const nonNegative = checks.map((sql) =>
    /^check[\s(]*(["`][^"`]+["`]|[\w\u0080-\uffff]+)\s*>=\s*\(?0\)?(?:::numeric)?[\s)]*$/i.exec(sql)?.[1]?.replace(/["`]/g, ''),
  )
  const isKnown = (name: string | undefined): boolean => metadata.some((each) => each.name === name && each.type.arithmetic !== undefined)
  const isChecked = mentionedIn(checks.filter((_, index) => !isKnown(nonNegative[index])))
  const isRelated = mentionedIn(relations)
  const hasComputedRelation = metadata.some(({ name, isComputed }) => isComputed && isRelated(name))
  return new Map(
    metadata.map(({ name, type, isNotNull, defaultSql, isComputed, isInsertOnly = false, sequence }) => {
      const refusesNegative = isKnown(name) && nonNegative.includes(name)
      const store = (value: SqlValue): Predicted => {
        if (value === null) return isNotNull ? unknown : null
        const stored = type.store(value)
        return refusesNegative && stored !== unknown && Number(stored) < 0 ? unknown : stored
      }
      const constant = constantOf(defaultSql, type)
      const column: ColumnSchema = {
        name,
        type,
        store,
        defaultValue: constant === unknown ? unknown : store(constant),
        sequences: sequencesIn(defaultSql ?? '', sequence ?? null),
        readsClock: constant === unknown && runningClock.test(defaultSql ?? ''),
        isComputed,
        isInsertOnly,
        isChecked: isComputed || isInsertOnly || isChecked(name),
        isRelated: isRelated(name) || (hasComputedRelation && isChecked(name)),
      }
      return [name, column]
    }),
  )
}

function sequencesIn(defaultSql: string, own: string | null): string[] {
  const calls = /\bnextval\((?:('[^']*')::regclass\)|((?:`[^`]*`\.?)+)\))?|\b(uuid_short)\(/gi
  const called = Array.from(defaultSql.matchAll(calls), ([, literal, quoted, counter]) => literal ?? quoted ?? counter ?? anySequence)
  return (own === null ? called : [own, ...called]).map((name) => withoutQuotes(name).replace(/.*\./, '').toLowerCase())
}

/** See `TableSchema.readsLastId`. */
export const readsLastId = (metadata: readonly Pick<ColumnMetadata, 'defaultSql'>[], checks: readonly string[]): boolean =>
  [...metadata.map(({ defaultSql }) => defaultSql ?? ''), ...checks].some((sql) =>
    /\b(?:currval|lastval|last_insert_(?:row)?id|(?:total_)?changes|row_count)\W*\(/i.test(sql),
  )

/** Returns a function that tells whether one of the SQL texts may refer to a column. */
export function mentionedIn(texts: readonly string[]): (column: string) => boolean {
  const all = texts.join(' ').toLowerCase()
  const words = new Set(all.split(/[^\w$]+/))
  // An expression that contains `.*` refers to the whole row, and so uses every column.
  if (all.includes('.*')) return () => true
  // A name that is not a single word is searched as a substring, without quotes, because the SQL may have doubled them.
  const unquoted = withoutQuotes(all)
  return (column) => (/^[\w$]+$/.test(column) ? words.has(column.toLowerCase()) : unquoted.includes(withoutQuotes(column.toLowerCase())))
}

const withoutQuotes = (text: string): string => text.replace(/["'`]/g, '')

function constantOf(sql: string | null, type: ValueType): Predicted {
  if (sql === null || /^null(::[\w ]+)?$/i.test(sql)) return null
  if (/^(true|false)$/i.test(sql)) return sql.toLowerCase() === 'true'
  if (/^(0|-?[1-9]\d{0,8})$/.test(sql)) return Number(sql)
  if (/^-?\d+\.\d+$/.test(sql) && type.arithmetic !== undefined) return sql
  const quoted = /^'([^'\\]*)'$/.exec(sql)?.[1]
  // A floating-point column. With more decimal places, SQLite's parser may get the last bit wrong.
  if (type.store(0.5) === 0.5 && /^-?\d{1,9}(\.\d{1,3})?$/.test(quoted ?? sql)) return Number(quoted ?? sql)
  return quoted ?? unknown
}

/** Runs a read of Headrace's own, whose text is built at run time. */
export const runQuery = (database: ReadDatabase, sql: string): Promise<Row[]> =>
  database.sql(Object.assign([sql], { raw: [sql], isCatalogQuery: true }))

/** Returns true for a statement from `runQuery`, which neither writes nor changes a setting. */
export const isCatalogQuery = (parts: readonly string[]): boolean => 'isCatalogQuery' in parts

export function tableChangedError(table: string): HeadraceError {
  return new HeadraceError('sql-conflict', `The definition of the table '${table}' has changed. Try again.`, { details: { table } })
}
