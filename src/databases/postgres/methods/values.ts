/** Turns values into parameters, arrays and literals for PostgreSQL. `std/text/postgres-text.ts` has the text format of single values. */
import type { SqlValue } from '../../contract.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import type { StringType } from '../../../std/string-columns.ts'
import { parserOf, postgresTextOf } from '../../../std/text/postgres-text.ts'
import { isStorable } from '../../../std/text/storable-text.ts'

/** The types `money`, `date` and `numeric`, by OID. */
export const stringTypes: Readonly<Record<number, StringType>> = { 790: 'fixed-point', 1082: 'date', 1700: 'decimal' }

/** The `types` option of a `pg` query. These parsers are independent of any that the app has registered. */
export const columnTypes = { getTypeParser: parserOf } as never

/** Throws for values that the `pg` client would silently convert into something else. */
export function toParameter(value: SqlValue | undefined, column: string): string | Buffer | null {
  if (value instanceof Uint8Array) return Buffer.from(value.buffer, value.byteOffset, value.byteLength)
  return asText(value, column)
}

/** Like `postgresTextOf`, but also throws for a string that PostgreSQL cannot store. */
export function asText(value: SqlValue | undefined, column: string, keepsMicroseconds = true): string | null {
  if (typeof value !== 'string') return postgresTextOf(value, column, keepsMicroseconds)
  if (!isStorable(value))
    throw invalidValueError(`The string for '${column}' has a zero character or half a surrogate pair, which PostgreSQL cannot store.`)
  return value
}

const escapedCharacters = /["\\]/g
/** Matches the escapes of JSON that an array literal lacks, and also the same letters after an escaped backslash. */
const jsonOnlyEscape = /\\[bfnrtu]/

const isLikeJson = (value: unknown): boolean => typeof value === 'string' || Number.isFinite(value)

/** Encodes values as a PostgreSQL array literal. https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO */
export function arrayOf(values: readonly (SqlValue | undefined)[], column: string, keepsMicroseconds = true): string {
  // Most arrays differ from their JSON only in the brackets. A string that cannot be stored has a `\u` escape there.
  const json = values.findIndex((value) => !isLikeJson(value)) < 0 ? JSON.stringify(values) : null
  if (json !== null && !jsonOnlyEscape.test(json)) return `{${json.slice(1, -1)}}`
  const items = Array.from(values, (value) => {
    const text = asText(value, column, keepsMicroseconds)
    return text === null
      ? 'NULL'
      : typeof value === 'number' || typeof value === 'bigint'
        ? text
        : `"${text.replace(escapedCharacters, '\\$&')}"`
  })
  return `{${items.join(',')}}`
}

const plainLiteral = /^[A-Za-z0-9_.:/@ -]*$/

/**
 * For statements that cannot take parameters. The result never contains a backslash, because the meaning of a backslash
 * depends on `standard_conforming_strings`.
 */
export function literal(value: string): string {
  return plainLiteral.test(value) ? `'${value}'` : `convert_from(decode('${Buffer.from(value, 'utf8').toString('hex')}', 'hex'), 'UTF8')`
}
