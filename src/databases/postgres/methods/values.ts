/** Turns values into parameters, arrays and literals for PostgreSQL. `std/text/postgres-text.ts` has the text format of single values. */
import type { SqlValue } from '../../contract.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import type { StringType } from '../../../std/string-columns.ts'
import { parserOf, postgresTextOf } from '../../../std/text/postgres-text.ts'
import { isStorable } from '../../../std/text/storable-text.ts'

/** The types `money`, `date` and `numeric`, by OID. */
export const stringTypes: Readonly<Record<number, StringType>> = { 790: 'fixed-point', 1082: 'date', 1700: 'decimal' }

/**
 * The parsers to pass as the `types` option of a `pg` query. They are independent of any parsers that the app has
 * registered for its own queries.
 */
export const columnTypes = { getTypeParser: parserOf } as never

/** Converts a value into a parameter for the `pg` client. Throws for values that the client would silently convert into something else. */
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

// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is looked for.
const controlCharacter = /[\x00-\x1f]/
const escapedCharacters = /["\\]/g

/**
 * Quotes a string as an array element. JSON uses the same quoting except for control characters, so most strings need
 * only one native call to `JSON.stringify`.
 */
const quoted = (value: string): string =>
  controlCharacter.test(value) ? `"${value.replace(escapedCharacters, '\\$&')}"` : JSON.stringify(value)

/** Encodes values as a PostgreSQL array literal. https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO */
export function arrayOf(values: Iterable<SqlValue | undefined>, column: string, keepsMicroseconds = true): string {
  let list = ''
  for (const value of values) {
    const valueText = asText(value, column, keepsMicroseconds)
    const item = valueText === null ? 'NULL' : typeof value === 'number' || typeof value === 'bigint' ? valueText : quoted(valueText)
    list += list === '' ? item : `,${item}`
  }
  return `{${list}}`
}

const plainLiteral = /^[A-Za-z0-9_.:/@ -]*$/

/**
 * Encodes a string as an SQL expression, for statements that cannot take parameters. The result never contains a
 * backslash, because the meaning of a backslash depends on `standard_conforming_strings`.
 */
export function literal(value: string): string {
  return plainLiteral.test(value) ? `'${value}'` : `convert_from(decode('${Buffer.from(value, 'utf8').toString('hex')}', 'hex'), 'UTF8')`
}
