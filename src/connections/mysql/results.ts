/**
 * What `mysql2` returns, as the rows of the contract: integers beyond 2^53 as
 * bigint, sums of integers as integers, decimals with places as text (they have
 * no exact number in JavaScript), BIT as a number, bytes as Uint8Array, DATE as its
 * text, and DATETIME and TIMESTAMP as Date.
 */
import type { FieldPacket, QueryOptions, ResultSetHeader } from 'mysql2/promise'
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { CoreConnection } from './driver.ts'

/** How every statement is read, whatever the pool's own settings are. */
const readOptions = Object.freeze({
  supportBigNumbers: true,
  bigNumberStrings: false,
  dateStrings: ['DATE'],
  timezone: 'Z',
  rowsAsArray: false,
  nestTables: false,
  typeCast: true,
}) as Omit<QueryOptions, 'sql'>

const decimal = 0
const float = 4
const double = 5
const longlong = 8
const bit = 16
const newDecimal = 246
const json = 245
/** The `decimals` of a number that has no fixed places. */
const anyPlaces = 31

export type Result = Row[] | ResultSetHeader

type Convert = (value: unknown) => SqlValue

function toInteger(value: unknown): SqlValue {
  if (typeof value !== 'string') return value as SqlValue
  const number = Number(value)
  return Number.isSafeInteger(number) ? number : BigInt(value)
}

function toBytes(value: unknown): SqlValue {
  return Buffer.isBuffer(value) ? new Uint8Array(value) : (value as SqlValue)
}

/**
 * A BIT column comes as its bytes. An expression of that type, such as COALESCE, may come as
 * digits, and nothing says so. What could be both is left as bytes; with up to 5 bits nothing can.
 */
function bitsOf({ schema, columnLength: width = 64 }: FieldPacket): Convert {
  return (value) => {
    if (!Buffer.isBuffer(value)) return value as SqlValue
    const number = BigInt(`0x0${value.toString('hex')}`)
    const digits = value.toString('latin1')
    if (schema !== '' || !/^\d+$/.test(digits)) return toInteger(String(number))
    return value.length === Math.ceil(width / 8) && number >> BigInt(width) === 0n ? toBytes(value) : toInteger(digits)
  }
}

/** Doubles that the client was made to read as texts. */
const doubles = new WeakSet<FieldPacket>()

/** The client reads a double digit by digit, and may miss the last bit of one with 16 digits. A decimal it leaves as it comes. */
function readDoublesAsText(fields: FieldPacket[] | undefined): void {
  for (const field of fields ?? []) {
    if (field.columnType !== double) continue
    field.columnType = newDecimal
    doubles.add(field)
  }
}

function converterOf(field: FieldPacket): Convert | null {
  if (doubles.has(field)) return (value) => (value === null ? null : Number(value))
  switch (field.columnType) {
    case bit:
      return bitsOf(field)
    case longlong:
      return toInteger
    case decimal:
    case newDecimal:
      return field.decimals === 0 ? toInteger : null
    case json:
      return (value) => (value === null || typeof value === 'string' ? (value as SqlValue) : JSON.stringify(value))
    default:
      return field.characterSet === 63 ? toBytes : null
  }
}

/** Sends statements, and answers a result for each. Throws the errors of the client. */
export function query(connection: CoreConnection, sql: string): Promise<Result[]> {
  return new Promise<[results: unknown, fields: unknown]>((resolve, reject) => {
    connection
      .query({ sql, ...readOptions }, (error, ...response) => (error ? reject(error) : resolve(response)))
      ?.on('fields', readDoublesAsText)
  }).then(([results, fields]) => resultsOf(results, fields))
}

/** Sends one statement as a prepared one, whose numbers come as they are stored. The rows are those of the client. */
export function execute(connection: CoreConnection, sql: string): Promise<Result[]> {
  const options = { sql, ...readOptions }
  return new Promise((resolve, reject) => {
    connection.execute(options, (error, result) => {
      if (error === null) resolve([result as Result])
      else reject(error)
      // Values stand in its text, so it does not come again.
      if (error?.fatal !== true) connection.unprepare(options)
    })
  })
}

const shortFloats = new WeakMap<Row[], readonly string[]>()

/** The columns of these rows that are FLOATs, of which the server has printed six digits. */
export const shortFloatsOf = (rows: Row[]): readonly string[] => shortFloats.get(rows) ?? []

function resultsOf(results: unknown, fields: unknown): Result[] {
  // Several statements: the fields are a list of lists, or undefined where a statement has no rows.
  const isMultiple = Array.isArray(fields) && fields.length > 0 && fields.every((each) => each === undefined || Array.isArray(each))
  if (!isMultiple) return [convertResult(results, fields as FieldPacket[] | undefined)]
  return (results as unknown[]).map((each, index) => convertResult(each, (fields as (FieldPacket[] | undefined)[])[index]))
}

function convertResult(result: unknown, fields: FieldPacket[] | undefined): Result {
  if (!Array.isArray(result)) return result as ResultSetHeader
  const floats: string[] = []
  const converted = (fields ?? []).flatMap((field, index, all) => {
    const convert = converterOf(field)
    const isShort = field.columnType === float && field.decimals >= anyPlaces
    // Of two columns of one name, a row has the later.
    if ((convert === null && !isShort) || all.findLastIndex(({ name }) => name === field.name) > index) return []
    if (isShort) floats.push(field.name)
    return convert === null || isShort ? [] : [[field.name, convert] as const]
  })
  if (floats.length > 0) shortFloats.set(result, floats)
  if (converted.length > 0) {
    for (const row of result as Record<string, unknown>[]) {
      for (const [name, convert] of converted) row[name] = convert(row[name])
    }
  }
  return result as Row[]
}

export const rowsOf = (result: Result | undefined): Row[] => (Array.isArray(result) ? result : [])
export const changedRows = (result: Result | undefined): number => (result === undefined || Array.isArray(result) ? 0 : result.affectedRows)

/** The rows that an UPDATE found, whether it changed them or not: the first number of `info`, in every language of a server. */
export function matchedRows(result: Result | undefined): number {
  if (result === undefined || Array.isArray(result)) return 0
  const match = /\d+/.exec(result.info)
  return match === null ? result.affectedRows : Number(match[0])
}
