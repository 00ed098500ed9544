/**
 * Sorts the result of `find` by key. The order depends neither on a collation nor on whether the rows came from memory.
 *
 * Numbers and times are ordered by value, also if they are read as strings. Text is ordered by UTF-16 code units. A
 * column with values of several types is ordered as in SQLite: null, numbers, text, bytes. NaN follows all numbers.
 */
import { isDate } from 'node:util/types'
import type { TableSchema } from '../../databases/table-contract.ts'
import { microsecondsOf, preciseIsoText } from '../../std/precise-dates.ts'
import { type StringType, stringTypeOf } from '../../std/string-columns.ts'
import type { PredictedRow } from './bound-tables.ts'

interface SortedTable {
  readonly key: readonly string[]
  /** A query has no columns here. Its rows always come from the database, whose result reports their types. */
  readonly schema: Pick<TableSchema, 'name'> & Partial<Pick<TableSchema, 'columns'>>
}

type Comparable = null | number | bigint | string | Uint8Array

export function sortByKey<R extends PredictedRow>(rows: R[], { key, schema }: SortedTable): R[] {
  if (rows.length < 2) return rows
  const columns = key.map((name) =>
    comparablesOf(
      rows.map((row) => row[name]),
      schema.columns?.get(name)?.type.isDecimal === true ? 'decimal' : stringTypeOf(rows, name),
    ),
  )
  const order = [...rows.keys()].sort((a, b) => {
    for (const values of columns) {
      const difference = compare(values[a] as Comparable, values[b] as Comparable)
      if (difference !== 0) return difference
    }
    return 0
  })
  return order.map((index) => rows[index] as R)
}

function comparablesOf(values: readonly unknown[], type: StringType | undefined): Comparable[] {
  const strings = values.filter((value) => typeof value === 'string')
  const places = type === 'decimal' ? strings.reduce((most, text) => Math.max(most, text.split('.')[1]?.length ?? 0), 0) : 0
  return values.map((value) => {
    if (typeof value === 'string') return type === undefined ? value : parsers[type](value, places)
    // MySQL returns a zero date as a string, which must be comparable with the other dates of its column.
    if (isDate(value))
      return strings.length > 0 ? preciseIsoText(value).slice(0, -1) : BigInt(value.getTime()) * 1_000n + BigInt(microsecondsOf(value))
    return typeof value === 'boolean' ? Number(value) : (value as Comparable)
  })
}

/** Parses infinity, with its sign, and NaN. */
const specialNumber = (text: string): number => Number(text.replace('inf', 'Inf'))

const parsers: Record<StringType, (text: string, places: number) => number | bigint> = {
  decimal(text, places) {
    const [, whole, fraction = ''] = /^(-?\d+)(?:\.(\d+))?$/.exec(text) ?? []
    return whole === undefined ? specialNumber(text) : BigInt(whole + fraction.padEnd(places, '0'))
  },
  'fixed-point': (text) => BigInt(text.replace(/\D/g, '')) * (/[-(]/.test(text) ? -1n : 1n),
  date(text) {
    const [, year, month, day, era] = /^(\d+)-(\d\d)-(\d\d)( BC)?$/.exec(text) ?? []
    return year === undefined ? specialNumber(text) : Number(year) * (era === undefined ? 10_000 : -10_000) + Number(`${month}${day}`)
  },
}

function rankOf(value: Comparable): number {
  if (typeof value === 'string') return 3
  if (typeof value === 'object') return value === null ? 0 : 4
  return Number.isNaN(value) ? 2 : 1
}

function compare(a: Comparable, b: Comparable): number {
  const difference = rankOf(a) - rankOf(b)
  if (difference !== 0 || a === null || b === null) return difference
  if (a instanceof Uint8Array && b instanceof Uint8Array) return Buffer.compare(a, b)
  return a < b ? -1 : a > b ? 1 : 0
}
