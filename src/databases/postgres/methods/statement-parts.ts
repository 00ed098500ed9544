/**
 * Builds the pieces of SQL that the statements of the bulk database methods share: the input rows, the type guard and
 * the RETURNING clause. `database-methods.ts` explains how these pieces work.
 */
import { isDate } from 'node:util/types'
import type { Row, SqlValue } from '../../contract.ts'
import { microsecondsOf } from '../../../std/precise-dates.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { positionsColumn } from '../../sql/returning.ts'
import { columnsOf, type IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import type { ColumnType, TableTypes } from '../catalog/table-metadata-cache.ts'
import { RisingTime } from '../../sql/time-defaults.ts'
import { risingTimeSql } from '../catalog/time-defaults.ts'
import type { Runs } from './repeated-keys.ts'
import type { KeyGroups } from './duplicate-keys.ts'
import { sameType, typesCheck } from '../../../connections/postgres/errors.ts'
import { arrayOf, asText } from './values.ts'
import type { Statement } from './statement.ts'

export class StatementParts {
  readonly #name: string
  readonly #names: IdentifierQuoter

  constructor(name: string, names: IdentifierQuoter) {
    this.#name = name
    this.#names = names
  }

  /**
   * Returns the columns of the rows (`given`), and those that are written (`columns`). A row that was read can be
   * written back, because the columns that only the server may set are left out. If only the key would remain, no
   * column is left out, and the server reports the mistake.
   */
  writtenColumns(
    types: TableTypes,
    table: string,
    rows: readonly Row[],
    key: readonly string[],
    isIgnored: (type: ColumnType, column: string) => boolean,
  ): { given: readonly string[]; columns: readonly string[]; needsChecksum: boolean } {
    const given = columnsOf(rows, table, this.#name)
    const remaining = given.filter((column) => !isIgnored(this.columnType(types, table, column), column) || key.includes(column))
    const columns = remaining.length > key.length ? remaining : given
    return { given, columns, needsChecksum: columns.length < given.length }
  }

  /** Builds the assignments of an UPDATE of table `t`. `sqlFor` returns the SQL for a column's new value or amount. */
  assignments(changed: readonly string[], added: readonly string[], sqlFor: (column: string) => string): string[] {
    return changed.map((column) => {
      const name = this.#names.column(column)
      return added.includes(column) ? `${name} = t.${name} + ${sqlFor(column)}` : `${name} = ${sqlFor(column)}`
    })
  }

  /**
   * Builds an INSERT that returns the given columns and the positions of the input rows. `source` supplies the input
   * rows, and must have their positions in the column `places`. If `source` is null, there is only one input row, and
   * its position is the expression `singleRowPosition`.
   */
  returning(head: string, conflict: string, source: string | null, columns: readonly string[], singleRowPosition = '1'): string {
    const recordPositions = source === null ? '' : "and set_config('headrace.places', s.places::text, true) <> '' "
    const positions = source === null ? singleRowPosition : "current_setting('headrace.places')"
    return `${head}${recordPositions}${conflict} returning ${[...columns.map((column) => this.#names.column(column)), positions].join(', ')} as ${positionsColumn}`
  }

  /** The guard is on a separate line, so that error messages can omit it. */
  typeGuard(types: TableTypes, table: string, columns: readonly string[], key: readonly string[] = []): string {
    // The built-in array overlap operator accepts only identical element types. Other operators, including the `&&` of
    // the intarray extension, would accept an int in place of a bigint, or a date in place of a timestamp.
    const same = columns.map(
      (column) => `array[${this.#names.column(column)}] ${sameType} null::${this.columnType(types, table, column).declaredType}[]`,
    )
    // Also check the collations of the key, because distinct keys may be equal in a new collation. An ORDER BY
    // expression combines each column with its cached collation, and the server rejects it if the two differ.
    const sorted = key.flatMap((column) => {
      const { isExact, collation } = this.columnType(types, table, column)
      return isExact && collation !== null ? [`${this.#names.column(column)} || (select '' collate ${collation})`] : []
    })
    const order = sorted.length === 0 ? '' : ` order by ${sorted.join(', ')}`
    return `\n${typesCheck} ${this.#names.table(table)} where ${same.join(' and ')}${order}))\n`
  }

  /** `isSingleRow` is true if each execution of the statement gets one row. */
  toRowSet(
    types: TableTypes,
    table: string,
    rows: readonly Row[],
    columns: readonly string[] = columnsOf(rows, table, this.#name),
    isSingleRow = rows.length === 1,
  ): RowSet {
    const columnTypes = columns.map((column) => this.columnType(types, table, column))
    const positions = new Map(columns.map((column, index) => [column, index]))
    const indexOf = (column: string): number => positions.get(column) ?? -1
    const aliasOf = (column: string): string => `c${indexOf(column)}`
    // The parameter of a column with rising times has their offsets. The floors follow the parameters of all columns.
    const times = timesIn(rows[0], columns)
    const timed = columns.filter((_, index) => times[index] !== null)
    const value = (column: string): string => {
      const time = times[indexOf(column)] ?? null
      if (time !== null) {
        const offset = isSingleRow ? `$${indexOf(column) + 1}::bigint` : `s.${aliasOf(column)}`
        return risingTimeSql(time, `$${columns.length + timed.indexOf(column) + 1}`, offset)
      }
      const type = columnTypes[indexOf(column)]
      if (isSingleRow) return `$${indexOf(column) + 1}::${type?.type}`
      return type?.viaText === true ? `s.${aliasOf(column)}::${type.type}` : `s.${aliasOf(column)}`
    }
    const arrays = columns
      .map((column, index) => (timed.includes(column) ? `$${index + 1}::bigint[]` : this.#parameter(types, table, column, index + 1)))
      .join(', ')
    const names = columns.map(aliasOf).join(', ')
    return {
      columns,
      list: this.#names.columns(columns),
      source: isSingleRow ? null : `unnest(${arrays}) as s (${names})`,
      numbered: `unnest(${arrays}) with ordinality as u (${names}, nth)`,
      valuesOf: (run) => [
        ...columns.map((column) => {
          const values = timed.includes(column) ? run.map((row) => timeIn(row, column)?.offsetUs) : run.map((row) => row[column])
          return valuesOf(values, column, types, isSingleRow)
        }),
        ...timed.map((column) => timeIn(run[0], column)?.floorText ?? null),
      ],
      aliasOf,
      value,
      select: (source) => `select ${columns.map(value).join(', ')}${source === null ? '' : ` from ${source}`}`,
    }
  }

  /** Returns the placeholder, with its cast, for an array parameter that holds one column of all input rows. */
  #parameter(types: TableTypes, table: string, column: string, number: number): string {
    const { type, viaText } = this.columnType(types, table, column)
    return `$${number}::${viaText ? 'text' : type}[]`
  }

  columnType(types: TableTypes, table: string, column: string): ColumnType {
    this.#names.column(column)
    const type = types.get(column)
    if (type !== undefined) return type
    throw new HeadraceError(
      'sql-failed',
      types.size === 0
        ? `PostgreSQL '${this.#name}' has no table '${table}'${table.includes('.') ? '' : " in its search_path. Specify a table in another schema as 'schema.table'"}.`
        : `The table '${table}' of PostgreSQL '${this.#name}' has no column '${column}'.`,
      { details: { database: this.#name, table, ...(types.size === 0 ? {} : { column }) } },
    )
  }
}

const timeIn = (row: Row | undefined, column: string): RisingTime | null => (row?.[column] instanceof RisingTime ? row[column] : null)

export const timesIn = (row: Row | undefined, columns: readonly string[]): (RisingTime | null)[] =>
  columns.map((column) => timeIn(row, column))

/** It keeps none of the rows, so it serves all calls with the same columns and time defaults. */
export interface RowSet {
  readonly columns: readonly string[]
  /** The quoted column names, separated by commas. */
  readonly list: string
  /** The FROM item that expands the input rows. Null for a single row, whose values are plain parameters. */
  readonly source: string | null
  readonly numbered: string
  /** Returns the parameters for one execution of the statement. */
  valuesOf(run: readonly Row[]): readonly (string | null)[]
  aliasOf(column: string): string
  /** Returns the SQL expression for a column of the input rows, with the type that the column has in the table. */
  value(column: string): string
  /** Builds a SELECT of all input columns from `source`. */
  select(source: string | null): string
}

/** Returns a FROM item with the input rows and their positions, or null if there is only one row. */
export const withPositions = ({ source, numbered }: RowSet): string | null =>
  source === null ? null : `(select *, nth as places from ${numbered}) as s`

/**
 * Merges the input rows into one row per key. A column in `summed` gets the sum of its values, any other column in
 * `changed` its last value, and each remaining column its first value.
 */
export function mergedSelectList(set: RowSet, { keys }: KeyGroups, changed: readonly string[], summed: readonly string[]): string {
  const selectList = set.columns.map((column) => {
    const alias = set.aliasOf(column)
    const key = keys.get(column)
    if (key !== undefined) return key
    // The sum is null if any value is null, just as if the rows were applied one by one.
    if (summed.includes(column)) return `case when bool_or(${alias} is null) then null else sum(${alias}) end as ${alias}`
    return `(array_agg(${alias} order by nth${changed.includes(column) ? ' desc' : ''}))[1] as ${alias}`
  })
  return selectList.join(', ')
}

/** Encodes one column as a parameter: an array for several rows, or a plain value for a single row. */
export function valuesOf(
  values: readonly (SqlValue | undefined)[],
  column: string,
  types: TableTypes,
  isSingle = values.length === 1,
): string | null {
  // Any other column would round the microseconds when it stores them, and a search for the same date would then find nothing.
  const keepsMicroseconds = types.get(column)?.keepsMicroseconds === true
  return isSingle ? asText(values[0], column, keepsMicroseconds) : arrayOf(values, column, keepsMicroseconds)
}

export const isCoarseTimestamp = (column: ColumnType | undefined): boolean =>
  column?.keepsMicroseconds === false && column.type.startsWith('timestamp')

export const hasMicroseconds = (value: SqlValue | undefined): boolean => isDate(value) && microsecondsOf(value) > 0

/** Returns the parameter lists with which a statement runs, one for each run of rows. */
export function parametersOf(set: RowSet, { runs }: Runs): Pick<Statement, 'values' | 'earlierValues'> {
  const lists = runs.map(set.valuesOf)
  const values = lists.pop() ?? []
  return lists.length === 0 ? { values } : { values, earlierValues: lists }
}

/** Lets rows bring their own ids, such as reserved ones, even if the column is `generated always as identity`. */
export const ownIds = 'overriding system value'
