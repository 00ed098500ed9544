/**
 * Formats numbers for `money` columns. PostgreSQL parses such a value by the rules of `lc_monetary`. In a locale with a
 * decimal comma, a point separates thousands, so the server would read 12.5 as 125. Strings are sent unchanged.
 */
import type { Row, SqlValue } from '../../contract.ts'
import type { TableCall } from '../../sql/method-call.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import type { TableMetadata } from '../catalog/table-metadata-cache.ts'

const moneyAsText = ({ types, moneySeparator = '.' }: TableMetadata, column: string, value: SqlValue): SqlValue =>
  Number.isFinite(value) && types.get(column)?.type === 'money' ? String(value).replace('.', moneySeparator) : value

/** Formats a value that a column is compared with. Throws if the server would round the value first. */
export function comparedMoneyAsText(metadata: TableMetadata, column: string, value: SqlValue): SqlValue {
  if (metadata.types.get(column)?.type !== 'money') return value
  const { moneySeparator = '.', moneyScale = 2 } = metadata
  const text = moneyAsText(metadata, column, value)
  if (!new RegExp(`^\\d{${moneyScale},}[1-9]`).test(String(text).split(moneySeparator)[1] ?? '')) return text
  throw invalidValueError(`The money column '${column}' has ${moneyScale} decimal places. Round the value to compare it with.`)
}

/** Returns the call with the server's decimal separator in each number that is meant for a `money` column. */
export function withMoneyAsText(call: TableCall, metadata: TableMetadata): TableCall {
  if ((metadata.moneySeparator ?? '.') === '.' || call.method === 'selectEach') return call
  const format = (column: string, value: SqlValue): SqlValue => moneyAsText(metadata, column, value)
  const formatRow = (row: Row): Row => Object.fromEntries(Object.entries(row).map(([column, value]) => [column, format(column, value)]))
  return 'rows' in call
    ? { ...call, rows: call.rows.map(formatRow) }
    : { ...call, values: call.values.map((value) => format(call.column, value)) }
}
