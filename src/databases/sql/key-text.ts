/** Keys as texts, for sets and maps. Which values a column takes for one key, only its engine knows. */
import { isDate } from '../../std/date.ts'
import type { SqlValue } from '../contract.ts'

/** The same for keys whose values are of one kind and hold the same, and for no others. A number and a bigint are of one kind. */
export function keyText(values: readonly (SqlValue | undefined)[]): string {
  return values.map(valueText).join('\0')
}

function valueText(value: SqlValue | undefined): string {
  if (typeof value === 'string') return `string:${value.includes('\0') ? value.replaceAll('\0', '\0\0') : value}`
  // `String` rounds the digits of a large number, drops the milliseconds of a date, and reads a `Buffer` as UTF-8.
  if (typeof value === 'number') return `number:${Number.isInteger(value) && !Number.isSafeInteger(value) ? BigInt(value) : value}`
  if (typeof value === 'bigint') return `number:${value}`
  if (isDate(value)) return `moment:${value.getTime()}`
  return value instanceof Uint8Array ? `bytes:${value.join()}` : `${typeof value}:${String(value)}`
}
