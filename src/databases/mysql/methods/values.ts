/**
 * Values on their way to MySQL and MariaDB.
 *
 * Statements go to the server as text, with each value as a literal: texts by the
 * escaping of the client, numbers exactly. (The server computes with a double
 * where an integer beyond 2^53 or a decimal is bound as a parameter.)
 */
import type { SqlValue } from '../../contract.ts'
import { isDate } from '../../../std/date.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import { valueRefusedError } from '../../sql/validation.ts'

/** Escapes a text and puts it in quotes; of the client library. */
export type Quote = (text: string) => string

/** A value as a literal that stands anywhere an expression may. What would be stored as something else is refused. */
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

/** The bytes of the widest BIT column. So many may be meant as a number. */
const bitBytesMax = 8

/** Beside a number it may be taken for one, and in a union MariaDB keeps its length modulo 65,536, without a warning. */
export const hexLiteral = (bytes: Uint8Array): string =>
  `x'${Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('hex')}'`

/** Bytes that are nothing but bytes, of any length. */
export const bytesLiteral = (bytes: Uint8Array): string => `_binary ${hexLiteral(bytes)}`

export function checkText(text: string, where: string): string {
  if (!(text as string & { isWellFormed(): boolean }).isWellFormed())
    throw invalidValueError(`The string for '${where}' has half a surrogate pair, which MySQL cannot store.`)
  return text
}

/** A moment as DATETIME takes it, in UTC like the session. */
export function dateText(date: Date, where: string): string {
  if (Number.isNaN(date.getTime())) throw valueRefusedError(date, where)
  return date.toISOString().slice(0, -1).replace('T', ' ')
}

/** The digits of the longest exact number, and those of them that may stand behind its point. */
export const digitsMax = 65
export const scaleMax = 30

/** An exact number to the server, where it has one that long; else a double, by its exponent. */
function numberLiteral(value: number, where: string): string {
  if (!Number.isFinite(value)) throw valueRefusedError(value, where)
  return Math.abs(value) < 1e65 ? numberText(value) : String(value)
}

/** Written out, but for a number that needs more than `scaleMax` places. */
export function numberText(value: number): string {
  if (Number.isInteger(value)) return Math.abs(value) < 1e21 ? String(value) : String(BigInt(value))
  const text = String(value)
  const [, sign = '', integerPart = '', fraction = '', exponent] = /^(-?)(\d+)(?:\.(\d+))?(?:e(-\d+))?$/.exec(text) ?? []
  if (exponent === undefined) return text
  const zeros = -Number(exponent) - 1
  if (zeros + fraction.length + 1 > scaleMax) return text
  return `${sign}0.${'0'.repeat(zeros)}${integerPart}${fraction}`
}
