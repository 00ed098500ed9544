/**
 * Values on their way to MySQL and MariaDB, and back.
 *
 * Statements go to the server as text, with each value as a literal: texts by the
 * escaping of the client, numbers exactly. (The server computes with a double
 * where an integer beyond 2^53 or a decimal is bound as a parameter.)
 *
 * What the client returns becomes the rows of the contract: integers beyond 2^53 as
 * bigint, sums of integers as integers, decimals with places as text (they have
 * no exact number in JavaScript), bytes as Uint8Array, DATE as its text, and
 * DATETIME and TIMESTAMP as Date.
 */
import type { FieldPacket, QueryOptions, ResultSetHeader } from 'mysql2/promise'
import type { Row, SqlValue } from '../contract.ts'
import { isDate } from '../../std/date.ts'
import { HeadraceError } from '../../std/errors.ts'
import { valueRefused } from '../sql/rules.ts'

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
      if (value instanceof Uint8Array) return `x'${Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('hex')}'`
      if (isDate(value)) return quote(dateText(value, where))
      throw valueRefused(value, where)
  }
}

export function checkText(text: string, where: string): string {
  if (!(text as string & { isWellFormed(): boolean }).isWellFormed())
    throw new HeadraceError('sql-failed', `The text for '${where}' has half a surrogate pair, which MySQL cannot keep.`)
  return text
}

/** A moment as DATETIME takes it, in UTC like the session. */
export function dateText(date: Date, where: string): string {
  if (Number.isNaN(date.getTime())) throw valueRefused(date, where)
  return date.toISOString().slice(0, -1).replace('T', ' ')
}

/** Digits nearer to 0 than this are written with an exponent, which makes the literal a double. */
const fractionDigitsMax = 30

/** Written out without an exponent, so that it is an exact number to the server and not a double. */
function numberLiteral(value: number, where: string): string {
  if (!Number.isFinite(value)) throw valueRefused(value, where)
  if (Number.isInteger(value)) return Math.abs(value) < 1e21 ? String(value) : String(BigInt(value))
  const text = String(value)
  const [, sign = '', whole = '', fraction = '', exponent] = /^(-?)(\d+)(?:\.(\d+))?(?:e(-\d+))?$/.exec(text) ?? []
  if (exponent === undefined) return text
  const zeros = -Number(exponent) - 1
  if (zeros + fraction.length + 1 > fractionDigitsMax) return text
  return `${sign}0.${'0'.repeat(zeros)}${whole}${fraction}`
}

/** How every statement is read, whatever the pool's own settings are. */
export const reading = Object.freeze({
  supportBigNumbers: true,
  bigNumberStrings: false,
  dateStrings: ['DATE'],
  timezone: 'Z',
  rowsAsArray: false,
  nestTables: false,
  typeCast: true,
}) as Omit<QueryOptions, 'sql'>

const decimal = 0
const longlong = 8
const newDecimal = 246
const json = 245

export type Result = Row[] | ResultSetHeader

type Convert = (value: unknown) => SqlValue

function whole(value: unknown): SqlValue {
  if (typeof value !== 'string') return value as SqlValue
  const number = Number(value)
  return Number.isSafeInteger(number) ? number : BigInt(value)
}

function bytes(value: unknown): SqlValue {
  return Buffer.isBuffer(value) ? new Uint8Array(value) : (value as SqlValue)
}

function converterOf(field: FieldPacket): Convert | null {
  switch (field.columnType) {
    case longlong:
      return whole
    case decimal:
    case newDecimal:
      return field.decimals === 0 ? whole : null
    case json:
      return (value) => (value === null || typeof value === 'string' ? (value as SqlValue) : JSON.stringify(value))
    default:
      return field.characterSet === 63 ? bytes : null
  }
}

/** The results of a call: one, or one per statement when several were sent. */
export function resultsOf(results: unknown, fields: unknown): Result[] {
  // Several statements: the fields are a list of lists, or undefined where a statement has no rows.
  const several = Array.isArray(fields) && fields.length > 0 && fields.every((each) => each === undefined || Array.isArray(each))
  if (!several) return [one(results, fields as FieldPacket[] | undefined)]
  return (results as unknown[]).map((each, index) => one(each, (fields as (FieldPacket[] | undefined)[])[index]))
}

function one(result: unknown, fields: FieldPacket[] | undefined): Result {
  if (!Array.isArray(result)) return result as ResultSetHeader
  const converted = (fields ?? []).flatMap((field) => {
    const convert = converterOf(field)
    return convert === null ? [] : [[field.name, convert] as const]
  })
  if (converted.length > 0) {
    for (const row of result as Record<string, unknown>[]) {
      for (const [name, convert] of converted) row[name] = convert(row[name])
    }
  }
  return result as Row[]
}

export const rowsOf = (result: Result | undefined): Row[] => (Array.isArray(result) ? result : [])
export const changedBy = (result: Result | undefined): number => (result === undefined || Array.isArray(result) ? 0 : result.affectedRows)

/** The rows that an UPDATE found, whether it changed them or not: the first number of `info`, in every language of a server. */
export function matchedBy(result: Result | undefined): number {
  if (result === undefined || Array.isArray(result)) return 0
  const match = /\d+/.exec(result.info)
  return match === null ? result.affectedRows : Number(match[0])
}
