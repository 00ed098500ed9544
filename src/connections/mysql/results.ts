/**
 * Converts the results of `mysql2` to the row values that Headrace's database API guarantees:
 * - Integers beyond 2^53 become bigint, and sums of integers become integers.
 * - Decimals with fractional digits are strings, because a JavaScript number cannot represent them exactly.
 * - BIT becomes a number, and binary data becomes a Uint8Array.
 * - DATE is a string. DATETIME and TIMESTAMP become a Date with its microseconds, except for a zero date, which stays a string.
 */
import type { FieldPacket, QueryOptions, ResultSetHeader } from 'mysql2/promise'
import type { Row, SqlValue } from '../../std/sql-values.ts'
import { withMicroseconds } from '../../std/precise-dates.ts'
import { recordStringTypes, type StringType } from '../../std/string-columns.ts'
import { distinctNames } from '../../std/text/distinct-names.ts'
import type { CoreConnection } from './driver.ts'

/** These override the pool's own settings. */
const readOptions = Object.freeze({
  supportBigNumbers: true,
  bigNumberStrings: false,
  dateStrings: true,
  timezone: 'Z',
  rowsAsArray: false,
  nestTables: false,
  typeCast: true,
}) as Omit<QueryOptions, 'sql'>

const defaultCast = (_: unknown, next: () => unknown): unknown => next()

/**
 * With a list of values, `mysql2` does not look for named placeholders in the text. A pool's `typeCast` function can be
 * overridden only by another function.
 */
function optionsOf({ config }: CoreConnection, sql: string): QueryOptions {
  const options: QueryOptions = { sql, values: [], ...readOptions }
  if (typeof config.typeCast === 'function') options.typeCast = defaultCast
  return options
}

const decimal = 0
const float = 4
const double = 5
const timestamp = 7
const longlong = 8
const time = 11
const datetime = 12
const bit = 16
const newDecimal = 246
const json = 245
/** The value of a field's `decimals` that means that the number of decimal places is not fixed. */
const anyPlaces = 31

export type Result = Row[] | ResultSetHeader

type Convert = (value: unknown) => SqlValue

function toInteger(value: unknown): SqlValue {
  if (typeof value !== 'string') return value as SqlValue
  const number = Number(value)
  return Number.isSafeInteger(number) ? number : BigInt(value)
}

/** A Date cannot represent a zero date such as `0000-00-00 00:00:00`, or February 30. Such a value is returned as text. */
function toDate(value: unknown): SqlValue {
  if (typeof value !== 'string') return value as SqlValue
  const date = new Date(`${value.replace(' ', 'T')}Z`)
  return date.getUTCDate() === Number(value.slice(8, 10)) ? withMicroseconds(date, value) : value
}

function toBytes(value: unknown): SqlValue {
  return Buffer.isBuffer(value) ? new Uint8Array(value) : (value as SqlValue)
}

/**
 * The server sends a BIT column as bytes. It may send a BIT expression, such as COALESCE, as decimal digits, and
 * nothing indicates which form it used. A value that is valid in both forms is left as bytes. Values of up to 5 bits
 * are never ambiguous.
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

/** The fields whose type `readDoublesAsText` has changed. */
const doubles = new WeakSet<FieldPacket>()

/**
 * Changes the type of DOUBLE fields to DECIMAL, so that `mysql2` returns their text unparsed. `mysql2` parses a double
 * digit by digit, and can get the last bit of a 16-digit number wrong.
 */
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
    case timestamp:
    case datetime:
      return toDate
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

/** Sends one or more statements, and returns one result per statement. Throws the errors of `mysql2` unchanged. */
export function query(connection: CoreConnection, sql: string, onFields = readDoublesAsText): Promise<Result[]> {
  return new Promise<[results: unknown, fields: unknown]>((resolve, reject) => {
    connection
      .query(optionsOf(connection, sql), (error, ...response) => (error ? reject(error) : resolve(response)))
      ?.on('fields', onFields)
  }).then(([results, fields]) => resultsOf(results, fields))
}

function renameRepeatedFields(fields: FieldPacket[] = []): void {
  const names = distinctNames(fields.map(({ name }) => name))
  for (const [index, field] of fields.entries()) field.name = names[index] as string
}

/** Like `query`, but a row contains every column, even if several columns have the same name. */
export function queryAllColumns(connection: CoreConnection, sql: string): Promise<Result[]> {
  return query(connection, sql, (fields) => {
    renameRepeatedFields(fields)
    readDoublesAsText(fields)
  })
}

/**
 * Runs one statement as a prepared statement, so that the server sends numbers exactly as they are stored. The rows are
 * returned as `mysql2` provides them, without conversion. The text must be a single statement, so no XA START can be
 * prepended.
 */
export function execute(connection: CoreConnection, sql: string): Promise<Result[]> {
  const options = optionsOf(connection, sql)
  return new Promise((resolve, reject) => {
    const command = connection.execute(options, (error, result) => {
      if (error === null) resolve([result as Result])
      else reject(error)
      // Close the prepared statement. Its text contains the values, so it will not be reused.
      if (error?.fatal !== true) connection.unprepare(options)
    })
    command?.on('fields', renameRepeatedFields)
  })
}

const shortFloats = new WeakMap<Row[], readonly string[]>()

/** Returns the names of the FLOAT columns in these rows whose values the server has rounded to six digits. */
export const shortFloatsOf = (rows: Row[]): readonly string[] => shortFloats.get(rows) ?? []

function resultsOf(results: unknown, fields: unknown): Result[] {
  // For multiple statements, `fields` has a list for each statement, or undefined if the statement returns no rows.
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
    // If two columns have the same name, the row contains the value of the later column, so skip the earlier column.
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
  recordStringTypes(result, fields ?? [], stringTypeOfField)
  return result as Row[]
}

function stringTypeOfField({ columnType }: FieldPacket): StringType | undefined {
  return columnType === time ? 'fixed-point' : columnType === decimal || columnType === newDecimal ? 'decimal' : undefined
}

export const rowsOf = (result: Result | undefined): Row[] => (Array.isArray(result) ? result : [])

/** Returns the names and values of the settings that were assigned. See the server's variable `session_track_system_variables`. */
export const reportedSettings = (results: readonly Result[]): [string, string][] =>
  results.flatMap((result) => Object.entries((result as TrackedResult).stateChanges?.systemVariables ?? {}))

interface TrackedResult {
  readonly stateChanges?: { readonly systemVariables: Record<string, string> }
}

export const changedRows = (result: Result | undefined): number => (result === undefined || Array.isArray(result) ? 0 : result.affectedRows)

/** Counts the rows that an UPDATE matched, even if unchanged. This is the first number in `info`, in every server language. */
export function matchedRows(result: Result | undefined): number {
  if (result === undefined || Array.isArray(result)) return 0
  const match = /\d+/.exec(result.info)
  return match === null ? result.affectedRows : Number(match[0])
}
