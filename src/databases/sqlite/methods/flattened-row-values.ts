/**
 * A compact form of rows for binding to statements. The column names are stored once, and the values of all rows are
 * stored in one flat list, row by row.
 */
import type { Row, SqlValue } from '../../contract.ts'

export interface PackedRows {
  readonly columns: readonly string[]
  /** Contains `columns.length` values per row. A value is `undefined` if the row lacks that column. */
  readonly values: readonly (SqlValue | undefined)[]
  /** False if any row has different columns than the first row. */
  readonly isUniform: boolean
}

export function packRows(rows: readonly Row[]): PackedRows {
  const columns = Object.keys(rows[0] ?? {})
  const width = columns.length
  const values: (SqlValue | undefined)[] = []
  let isUniform = true
  for (const row of rows) {
    if (isUniform && Object.keys(row).length !== width) isUniform = false
    for (const column of columns) values.push(row[column])
  }
  return { columns, values, isUniform }
}

export function withoutColumns(rows: PackedRows, isOmitted: (column: string) => boolean): PackedRows {
  const isKept = rows.columns.map((column) => !isOmitted(column))
  const values = rows.values.filter((_, index) => isKept[index % isKept.length])
  return { ...rows, columns: rows.columns.filter((_, index) => isKept[index]), values }
}

export const unpackRows = ({ columns, values }: PackedRows): Row[] =>
  Array.from({ length: values.length / (columns.length || 1) }, (_, row) => rowOf(columns, values, row * columns.length))

/** Builds a plain object from the values that begin at `start`. */
export function rowOf(columns: readonly string[], values: PackedRows['values'], start = 0): Row {
  // Assigning to `__proto__` would set the prototype, unless the row already has its own property with that name.
  const row: Record<string, SqlValue> = columns.includes('__proto__') ? { ['__proto__']: null } : {}
  for (let index = 0; index < columns.length; index++) row[columns[index] as string] = values[start + index] as SqlValue
  return row
}
