/**
 * Converts row keys to strings, for use in sets and maps. Two keys with different strings may still be equal in the
 * database, because only the database engine knows how a column compares its values.
 */
import { isDate } from 'node:util/types'
import type { SqlValue } from '../contract.ts'
import { instantText } from '../../std/precise-dates.ts'

/** Two keys give the same string exactly when their values have equal types and contents. A bigint counts as a number. */
export function keyText(values: readonly (SqlValue | undefined)[]): string {
  return values.map(valueText).join('\0')
}

function valueText(value: SqlValue | undefined): string {
  if (typeof value === 'string') return `string:${value.includes('\0') ? value.replaceAll('\0', '\0\0') : value}`
  // `String(value)` would round a large number, drop the milliseconds of a date, and decode a `Buffer` as UTF-8.
  if (typeof value === 'number') return `number:${Number.isInteger(value) && !Number.isSafeInteger(value) ? BigInt(value) : value}`
  if (typeof value === 'bigint') return `number:${value}`
  if (isDate(value)) return `moment:${instantText(value)}`
  return value instanceof Uint8Array ? `bytes:${value.join()}` : `${typeof value}:${String(value)}`
}
