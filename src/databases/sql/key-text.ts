/** Values of keys as texts, for sets and maps. */
import { isDate } from '../../std/date.ts'
import type { SqlValue } from '../contract.ts'

/** Differs for values of one type that differ. `String` drops the milliseconds of a date, and reads a `Buffer` as UTF-8. */
export function keyText(value: SqlValue | undefined): string {
  if (isDate(value)) return `at ${value.getTime()}`
  return value instanceof Uint8Array ? value.join() : String(value)
}
