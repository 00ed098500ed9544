/**
 * Converts between the values of a Drizzle column and Headrace's stored values (`SqlValue`).
 *
 * A read takes three steps. The stored value becomes the *driver value*, which `pg`, `mysql2` or `better-sqlite3` would
 * have given to Drizzle. In Drizzle 1.0, the column's *codec* then normalizes it. Last comes the column's own
 * `mapFromDriverValue`. The codecs are repeated here, because they live in modules that Drizzle 0.45 lacks.
 *
 * Times and numbers skip Drizzle's conversions to text, so that they keep their microseconds and the row cache can
 * predict them.
 */
import { isDate } from 'node:util/types'
import { isSQLWrapper } from 'drizzle-orm'
import type { SqlValue } from '../../databases/contract.ts'
import type { OrmEngine } from '../../databases/orm-contract.ts'
import { microsecondsOf, withMicroseconds } from '../../std/precise-dates.ts'
import { parserOf, postgresTextOf } from '../../std/text/postgres-text.ts'

// biome-ignore lint/suspicious/noExplicitAny: the type of a value depends on its column.
type Convert = (value: any) => any

/** The parts of a column that Drizzle 0.45 and 1.0 have at run time. */
export interface DrizzleColumn {
  readonly name: string
  readonly keyAsName?: boolean
  readonly primary: boolean
  readonly columnType: string
  readonly default?: unknown
  readonly defaultFn?: () => unknown
  readonly onUpdateFn?: () => unknown
  /** The element of an array in 0.45. */
  readonly baseColumn?: DrizzleColumn
  /** The depth of an array in 1.0. */
  readonly dimensions?: number
  readonly codec?: string
  getSQLType(): string
  mapFromDriverValue: Convert
  mapToDriverValue: Convert
}

export interface Conversion {
  readonly toDatabase: Convert
  readonly fromDatabase: Convert
  readonly json?: boolean
}

const same: Convert = (value) => value
const toBuffer: Convert = (value) => (value instanceof Uint8Array ? Buffer.from(value) : value)
const textOf: Convert = (value) => String(toBuffer(value))
const numbersOf = (text: string): number[] => text.slice(1, -1).split(',').map(Number)
const named = (names: string, numbers: readonly number[]): object => Object.fromEntries([...names].map((name, at) => [name, numbers[at]]))

/** Reads the coordinates at the end of a PostGIS point, which is hexadecimal EWKB. */
function coordinatesOf(hex: string): number[] {
  const bytes = Buffer.from(hex, 'hex')
  const read = bytes[0] === 1 ? 'readDoubleLE' : 'readDoubleBE'
  const start = (bytes[bytes[0] === 1 ? 4 : 1] as number) & 0x20 ? 9 : 5
  return [bytes[read](start), bytes[read](start + 8)]
}

/** The codecs that change a driver value, by a pattern for the engine and the name of the codec. The first match counts. */
const codecs: readonly (readonly [RegExp, Convert])[] = [
  [/:number$|^mysql serial$|^sqlite (integer|real)$/, Number],
  [/ big(int|serial)$|:bigint$/, (value) => BigInt(textOf(value))],
  [/ bigint:string$|^sqlite numeric$|^mysql (\w*binary|\w*blob)$/, textOf],
  [/^mysql boolean$|:boolean$/, (value) => Number(value) === 1],
  [/:json$/, (value) => JSON.parse(textOf(value))],
  [/:timestamp$/, (value) => new Date(typeof value === 'string' ? value.replaceAll('"', '') : Number(value) * 1_000)],
  [/:timestamp_ms$/, (value) => new Date(typeof value === 'string' ? value.replaceAll('"', '') : Number(value))],
  [/ (date|timestamptz)$/, (text) => new Date(text)],
  [/ (timestamp|datetime)$/, (text) => new Date(`${text}+0000`)],
  [/ point:tuple$/, ({ x, y }) => [x, y]],
  [/ (line:tuple|vector|halfvec)$/, numbersOf],
  [/ line$/, (text) => named('abc', numbersOf(text))],
  [/ geometry\(point\):tuple$/, coordinatesOf],
  [/ geometry\(point\)$/, (hex) => named('xy', coordinatesOf(hex))],
]

export function conversionOf(engine: OrmEngine, column: DrizzleColumn): Conversion {
  // In 0.45, `dimensions` is the length of a vector.
  const wrappedDepth = 'codec' in column ? (column.dimensions ?? 0) : 0
  let [element, depth] = [column, wrappedDepth]
  for (; element.baseColumn !== undefined; depth++) element = element.baseColumn
  const conversion = elementConversion(engine, element, wrappedDepth)
  if (depth === 0) return conversion
  const type = element.getSQLType()
  const delimiter = type.startsWith('geometry') ? ':' : ','
  const parse = elementParser(type)
  return {
    toDatabase: (list) => arrayText(list, depth, conversion.toDatabase, delimiter),
    fromDatabase: (text) => parseArray(text, (each) => conversion.fromDatabase(parse(each)), delimiter),
  }
}

/** In 1.0, the methods of an array column convert a whole array, which has `depth` levels. */
function elementConversion(engine: OrmEngine, column: DrizzleColumn, depth: number): Conversion {
  const { columnType, codec } = column
  const type = column.getSQLType().toLowerCase()
  if (/^(PgTimestamp|MySqlTimestamp|MySqlDateTime)$/.test(columnType))
    return { toDatabase: same, fromDatabase: (stored) => (isDate(stored) ? stored : new Date(stored)) }
  if (/^(Pg|MySql)Date$/.test(columnType))
    return { toDatabase: (day) => (isDate(day) ? day.toISOString().slice(0, -14) : day), fromDatabase: (text) => new Date(text) }
  const call = (method: 'mapFromDriverValue' | 'mapToDriverValue', value: unknown, level = depth): unknown =>
    level === 0 ? column[method](value) : (call(method, [value], level - 1) as unknown[])[0]
  const toDriverValue = driverValueOf(engine, type)
  const normalize = codecs.find(([pattern]) => pattern.test(`${engine} ${codec}`))?.[1] ?? same
  const fromDatabase: Convert = (stored) => call('mapFromDriverValue', normalize(toDriverValue(stored)))
  if (/(Numeric|Decimal|BigInt\d)/.test(columnType)) return { toDatabase: same, fromDatabase }
  const isJsonCodec = engine === 'postgres' && (codec === 'json' || codec === 'jsonb')
  const toStored = isJsonCodec ? JSON.stringify : storedValueOf(engine, type)
  const toDatabase: Convert = (value) => {
    if (isSQLWrapper(value)) throw new Error('tables cannot run an sql expression. Compute the value in the handler.')
    return toStored(call('mapToDriverValue', value))
  }
  return { toDatabase, fromDatabase, json: /Jsonb?$/.test(columnType) }
}

function driverValueOf(engine: OrmEngine, type: string): Convert {
  if (engine === 'sqlite') return toBuffer
  if (type.endsWith('[]')) {
    const [parse, convert] = [elementParser(type), driverValueOf(engine, type.replace(/(\[\])+$/, ''))]
    return (text) => parseArray(text, (each) => convert(parse(each)))
  }
  if (/^jsonb?$/.test(type)) return (text) => JSON.parse(text)
  if (engine === 'postgres' ? /^(bigint|int8|bigserial)$/.test(type) : /^(decimal|numeric)/.test(type)) return String
  if (engine === 'postgres' && type === 'point') return (text) => named('xy', numbersOf(text))
  const format = engine === 'postgres' ? postgresTimeText : mysqlTimeText
  return (stored) => (isDate(stored) ? format(stored, type) : typeof stored === 'bigint' ? String(stored) : toBuffer(stored))
}

const isZoned = (type: string): boolean => /with time zone|timestamptz/.test(type)
const fractionOf = (date: Date): string => String(date.getUTCMilliseconds() * 1_000 + microsecondsOf(date)).padStart(6, '0')

function postgresTimeText(date: Date, type: string): string {
  const text = (postgresTextOf(date, type) as string).replace('T', ' ')
  return text.replace(/\.?0*Z/, isZoned(type) ? '+00' : '')
}

function mysqlTimeText(date: Date, type: string): string {
  const places = Number(/\d/.exec(type)?.[0] ?? 0)
  return date.toISOString().slice(0, 19).replace('T', ' ') + (places === 0 ? '' : `.${fractionOf(date).slice(0, places)}`)
}

/** Returns the function that turns a parameter of Drizzle into a stored value, as the driver and the database would. */
function storedValueOf(engine: OrmEngine, type: string): Convert {
  if (engine === 'sqlite') return same
  if (/^(timestamp|datetime)[^[]*$/.test(type)) return (value) => (typeof value === 'string' ? parseTime(engine, type, value) : value)
  if (engine === 'mysql') return /binary|blob/.test(type) ? (value) => (typeof value === 'string' ? Buffer.from(value) : value) : same
  return (value) => {
    if (Array.isArray(value)) return arrayText(value, Number.POSITIVE_INFINITY, same)
    return typeof value !== 'object' || value === null || isDate(value) || value instanceof Uint8Array ? value : JSON.stringify(value)
  }
}

/** Leaves any unusual text to the database. PostgreSQL ignores an offset unless the column has a time zone. */
function parseTime(engine: OrmEngine, type: string, text: string): SqlValue {
  const [, day, time = '00:00', offset] =
    /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?)(Z|[+-]\d\d(?::?\d\d)?)?)?$/.exec(text) ?? []
  if (day === undefined || new Date(day).toJSON()?.slice(0, 10) !== day || (engine === 'mysql' && offset !== undefined)) return text
  if (isZoned(type) && offset === undefined) throw new Error(`'${text}' has no time zone. Append one, such as Z or +02.`)
  const date = new Date(`${day}T${time}${isZoned(type) ? offset?.replace(/^.\d\d$/, '$&:00') : 'Z'}`)
  return Number.isNaN(date.getTime()) ? text : withMicroseconds(date, time)
}

/** The ids of the PostgreSQL types whose stored values are not their text. */
const typeIds: readonly (readonly [RegExp, number])[] = [
  [/^bool/, 16],
  [/^bytea/, 17],
  [/^(bigint|int8|bigserial)\b/, 20],
  [/^(smallint|integer|int[24]?|(small)?serial|real|double precision|float[48]?)\b/, 701],
  [/^timestamptz|^timestamp.* with time zone/, 1184],
  [/^timestamp/, 1114],
]

const elementParser = (type: string): Convert => parserOf(typeIds.find(([pattern]) => pattern.test(type))?.[1] ?? 0)

/** https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO */
function parseArray(text: string, convert: Convert, delimiter = ','): unknown {
  const open: unknown[][] = [[]]
  const tokens = delimiter === ',' ? /"[^"\\]*(?:\\.[^"\\]*)*"|[{}]|[^{},]+/gs : /[{}]|[^{}:]+/g
  for (const [token] of text.slice(text.indexOf('{')).matchAll(tokens)) {
    if (token === '{') open.push([])
    else {
      const element = token[0] === '"' ? token.slice(1, -1).replace(/\\(.)/gs, '$1') : token
      const value = token === '}' ? open.pop() : token === 'NULL' ? null : convert(element)
      open.at(-1)?.push(value)
    }
  }
  return open[0]?.[0]
}

function arrayText(list: readonly unknown[], depth: number, convert: Convert, delimiter = ','): string {
  const elements = list.map((each) => {
    if (each === null) return 'NULL'
    if (depth > 1 && Array.isArray(each)) return arrayText(each, depth - 1, convert, delimiter)
    const text = postgresTextOf(each === undefined ? each : convert(each), 'an element')
    return text === null ? 'NULL' : /^(?!null$)[\w.-]+$/i.test(text) ? text : `"${text.replace(/["\\]/g, '\\$&')}"`
  })
  return `{${elements.join(delimiter)}}`
}
