/**
 * Formats values as SQL literals for MySQL and MariaDB.
 *
 * Statements are sent as text, with each value inlined as a literal. Strings are escaped by the client library, and
 * numbers are written exactly. Bound parameters are not used, because the server computes with a double if an integer
 * above 2^53 or a decimal is bound as a parameter.
 */
import { isDate } from 'node:util/types'
import type { SqlValue } from '../../contract.ts'
import { preciseIsoText } from '../../../std/precise-dates.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import { valueRefusedError } from '../../../std/errors/value-refused.ts'

/** The client library's function that escapes a string and puts it in quotes. */
export type Quote = (text: string) => string

/** The literal is valid wherever an expression is. Throws for a value that the server would not store faithfully. */
export function literal(value: SqlValue | undefined, where: string, quote: Quote): string {
  switch (typeof value) {
    case 'string':
      return quote(checkText(value, where))
    case 'number':
      return numberLiteral(value, where)
    case 'bigint':
      return String(value)
    case 'boolean':
      return value ? '1' : '0'
    default:
      if (value === null) return 'null'
      if (value instanceof Uint8Array) return value.byteLength > bitBytesMax ? bytesLiteral(value) : hexLiteral(value)
      if (isDate(value)) return quote(dateText(value, where))
      throw valueRefusedError(value, where)
  }
}

/** The size of the widest BIT column, in bytes. A byte array up to this size may be intended as a number. */
const bitBytesMax = 8

/**
 * Next to a number, the server may interpret a plain hex literal as a number. In a UNION, MariaDB silently truncates it
 * to its length modulo 65,536.
 */
export const hexLiteral = (bytes: Uint8Array): string =>
  `x'${Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('hex')}'`

/** The server always treats this literal as a binary string, whatever its length. */
export const bytesLiteral = (bytes: Uint8Array): string => `_binary ${hexLiteral(bytes)}`

export function checkText(text: string, where: string): string {
  if (!text.isWellFormed()) throw invalidValueError(`The string for '${where}' has half a surrogate pair, which MySQL cannot store.`)
  return text
}

/** The result is in UTC, which is the session's time zone. */
export function dateText(date: Date, where: string): string {
  if (Number.isNaN(date.getTime())) throw valueRefusedError(date, where)
  return preciseIsoText(date).slice(0, -1).replace('T', ' ')
}

/** The limits of the server's DECIMAL type. */
export const digitsMax = 65
export const scaleMax = 30

/** A number that does not fit the DECIMAL type gets exponent notation, which the server reads as a double. */
function numberLiteral(value: number, where: string): string {
  if (!Number.isFinite(value)) throw valueRefusedError(value, where)
  return Math.abs(value) < 1e65 ? numberText(value) : String(value)
}

/** Formats a number without an exponent, unless it would need more than `scaleMax` decimal places. */
export function numberText(value: number): string {
  if (Number.isInteger(value)) return Math.abs(value) < 1e21 ? String(value) : String(BigInt(value))
  const text = String(value)
  const [, sign = '', integerPart = '', fraction = '', exponent] = /^(-?)(\d+)(?:\.(\d+))?(?:e(-\d+))?$/.exec(text) ?? []
  if (exponent === undefined) return text
  const zeros = -Number(exponent) - 1
  if (zeros + fraction.length + 1 > scaleMax) return text
  return `${sign}0.${'0'.repeat(zeros)}${integerPart}${fraction}`
}
