/**
 * Formats values in the type of their column, and compares keys in the same way as their column.
 *
 * The server implicitly converts any value. It compares a string with a number numerically, so `'abc' = 0` is true. One
 * double among exact numbers converts them all to doubles. A character that the character set lacks becomes a question
 * mark, which may match the key of another row. So each value is written as a literal of the column's own type. A key
 * that no row can have is written as null, which matches nothing.
 */
import { isDate } from 'node:util/types'
import { microsecondsOf, withMicroseconds } from '../../../std/precise-dates.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { SqlValue } from '../../contract.ts'
import type { CanEncode } from './charsets.ts'
import { RisingTime } from '../../sql/time-defaults.ts'
import { risingTimeSql } from '../catalog/time-defaults.ts'
import { bytesLiteral, checkText, dateText, digitsMax, literal, numberText, scaleMax, type Quote } from './values.ts'

type ColumnKind = 'text' | 'exact' | 'bit' | 'double' | 'float' | 'bytes' | 'moment' | 'uuid' | 'other'

export interface Column {
  readonly name: string
  readonly kind: ColumnKind
  /** The data type as `information_schema` names it, for example 'varchar'. */
  readonly type: string
  /** The number of digits after the decimal point, or null if the type does not define it. */
  readonly scale: number | null
  readonly isUnsigned: boolean
  readonly isNullable: boolean
  /** Also true for the row start and row end of a system-versioned table. The server refuses values for such columns. */
  readonly isGenerated: boolean
  readonly charset: string | null
  readonly collation: string | null
  /** Null if the column's character set can encode every character. */
  readonly canEncode: CanEncode | null
}

const typesByKind: Readonly<Record<Exclude<ColumnKind, 'other'>, string>> = {
  text: 'char varchar tinytext text mediumtext longtext enum set json inet4 inet6',
  exact: 'tinyint smallint mediumint int bigint decimal year',
  bit: 'bit',
  double: 'double',
  float: 'float',
  bytes: 'binary varbinary tinyblob blob mediumblob longblob',
  moment: 'date datetime timestamp',
  uuid: 'uuid',
}

export const kindOf = (type: string): ColumnKind =>
  (Object.keys(typesByKind) as (keyof typeof typesByKind)[]).find((kind) => typesByKind[kind].split(' ').includes(type)) ?? 'other'

/** For a value that is stored in a column or added to it. Throws 'sql-failed' if the value does not suit the type. */
export function valueLiteral(column: Column, given: SqlValue | undefined, quote: Quote): string {
  if (given instanceof RisingTime) return risingTimeSql(given)
  const { kind, name } = column
  const value = isDate(given) ? cutToScale(column, given) : given
  // `literal` handles null, and throws for values that no column accepts, such as NaN.
  if (value === null || value === undefined || (typeof value === 'number' && !Number.isFinite(value))) return literal(value, name, quote)
  switch (kind) {
    case 'text':
    case 'uuid':
      return literal(textOf(value, name), name, quote)
    case 'bytes': {
      const text = isDate(value) ? dateText(value, name) : textOf(value, name)
      const bytes = typeof text === 'string' ? Buffer.from(checkText(text, name)) : text
      return bytes instanceof Uint8Array ? bytesLiteral(bytes) : literal(bytes, name, quote)
    }
    case 'exact':
    case 'bit': {
      const text = normalizeNumber(column, value, quote)
      if (isTooLarge(text)) throw invalidValueError(`The number for '${name}' has more than ${digitsMax} digits.`)
      return text.includes('e') ? Number(text).toFixed(scaleMax) : text
    }
    case 'double':
    case 'float': {
      const number = Number(normalizeNumber(column, value, quote))
      // The server widens a FLOAT to a double before comparing, so a stored 0.1 does not equal the double 0.1.
      const storedValue = kind === 'float' && Number.isFinite(Math.fround(number)) ? Math.fround(number) : number
      return storedValue.toExponential()
    }
    case 'moment':
      if (typeof value === 'number' || typeof value === 'bigint' || typeof value === 'boolean')
        throw new HeadraceError('sql-failed', `The value for '${name}' is a number, but its column stores dates. Pass a Date or a string.`)
      return literal(value, name, quote)
    case 'other':
      return literal(value, name, quote)
  }
}

/** Returns 'null' if the column cannot contain the key. Throws 'sql-failed' if the value does not suit the type. */
export function keyLiteral(column: Column, value: SqlValue | undefined, quote: Quote): string {
  if (value === null || value === undefined) return literal(value, column.name, quote)
  if (column.kind === 'exact' || column.kind === 'bit') {
    const text = normalizeNumber(column, value, quote)
    return isTooLarge(text) || text.includes('e') || exceedsScale(column, text) ? 'null' : text
  }
  const text = valueLiteral(column, value, quote)
  if (column.kind === 'uuid' && !(value instanceof Uint8Array)) return /^'(-*[\da-f]){32}'$/i.test(text) ? text : 'null'
  if (column.type === 'time' && exceedsScale(column, text)) return 'null'
  return typeof value === 'string' && column.canEncode?.(value) === false ? 'null' : text
}

/** Returns the exact SQL literal for a value that the column's values are sorted against. Throws if no such literal exists. */
export function boundLiteral(column: Column, value: SqlValue, quote: Quote): string {
  const { kind, name } = column
  const refuse = (reason: string): never => {
    throw invalidValueError(`MySQL cannot compare '${name}' with ${reason}.`)
  }
  if (kind === 'exact' || kind === 'bit') {
    const text = normalizeNumber(column, value, quote)
    const isExact =
      !text.includes('e') && text.replace(/\D/g, '').length <= digitsMax && !exceedsScale({ ...column, scale: scaleMax }, text)
    return isExact ? text : refuse(`a number of more than ${digitsMax} digits or ${scaleMax} decimal places`)
  }
  if (kind === 'moment' && isDate(value))
    return value.getUTCFullYear() < 0 || value.getUTCFullYear() > 9_999
      ? refuse('a date outside of the years 0 to 9999')
      : literal(value, name, quote)
  const text = (column.type === 'time' ? valueLiteral : keyLiteral)(column, value, quote)
  return text === 'null' ? refuse("a string that the column's type or character set cannot hold") : text
}

/** The number of characters that always fit into the server's default `max_sort_length`. A sort may ignore the rest. */
export const sortedLengthMax = 255

/** Drops the microseconds that the column cannot store, so that a search for a date finds the row that was written with it. */
function cutToScale({ scale }: Column, date: Date): Date {
  const microseconds = microsecondsOf(date)
  if (microseconds === 0) return date
  const fraction = String(microseconds).padStart(6, '0')
  return withMicroseconds(new Date(date), `.${fraction.slice(0, scale ?? 0)}`)
}

/** MySQL may round a key with more decimal places than its column, and match the row of a different key. */
export const exceedsScale = ({ scale }: Column, text: string): boolean => (/\.(\d*[1-9])/.exec(text)?.[1]?.length ?? 0) > (scale ?? 0)

function textOf(value: SqlValue, name: string): SqlValue {
  if (typeof value === 'number') return numberText(value)
  if (typeof value === 'bigint' || typeof value === 'boolean') return String(BigInt(value))
  return isDate(value) ? `${dateText(value, name).replace(' ', 'T')}Z` : value
}

/** Equal numbers produce the same string. */
function normalizeNumber({ name, kind }: Column, value: SqlValue, quote: Quote): string {
  if (typeof value === 'string') {
    const [, sign, integerPart, fraction = ''] = /^(-?)(\d+)(?:\.(\d+))?$/.exec(checkText(value, name).trim()) ?? []
    if (integerPart === undefined) throw invalidValueError(`The string for '${name}' is not a number, but its column stores numbers.`)
    const lastDigit = fraction.split('').findLastIndex((digit) => digit !== '0')
    const digits = `${BigInt(integerPart)}${lastDigit < 0 ? '' : `.${fraction.slice(0, lastDigit + 1)}`}`
    return digits === '0' ? digits : `${sign}${digits}`
  }
  if (value instanceof Uint8Array && kind === 'bit') return String(BigInt(`0x0${Buffer.from(value).toString('hex')}`))
  if (isDate(value) || value instanceof Uint8Array)
    throw new HeadraceError(
      'sql-failed',
      `The value for '${name}' is ${isDate(value) ? 'a date' : 'bytes'}, but its column stores numbers.`,
    )
  return typeof value === 'number' && Number.isFinite(value) ? numberText(value) : literal(value, name, quote)
}

const tooLargePattern = new RegExp(`^-?\\d{${digitsMax + 1}}`)
const isTooLarge = (number: string): boolean => number.length > digitsMax && tooLargePattern.test(number)

/** Casts an expression to the column's type and collation, so that its values compare by the column's rules. */
export function inColumnCollation({ kind, type, charset, collation }: Column, expression: string): string {
  if (charset !== null && collation !== null && kind === 'text') return `convert(${expression} using ${charset}) collate ${collation}`
  if (kind === 'moment') return `cast(${expression} as datetime(6))`
  if (type === 'time') return `cast(${expression} as time(6))`
  // Some text-like types, such as MySQL's JSON or MariaDB's UUID, exist on only one server and have no character set.
  return kind === 'text' || kind === 'uuid' ? `cast(${expression} as ${type})` : expression
}

/** Wraps a literal from `valueLiteral` in an SQL expression that rounds it as the column would. */
export function asStored({ kind, type, scale }: Column, value: string): string {
  if (type === 'date') return `cast(cast(${value} as datetime) as date)`
  if (kind === 'moment' || type === 'time') return `cast(${value} as ${type === 'time' ? type : 'datetime'}(${scale ?? 0}))`
  return kind === 'exact' && value.includes('.') ? `round(${value}, ${scale ?? 0})` : value
}

/** Matches the common character sets, which encode ASCII characters in the same way as ASCII. */
export const asciiCompatibleCharset = /^(ascii|latin1|utf8(mb[34])?)$/

/**
 * Adds a conversion where one is needed. The server usually converts a constant implicitly, but not in a list of row
 * constructors, and never to JSON.
 */
export function keyConstant(column: Column, key: string): string {
  const { kind, type, charset } = column
  // Cast a TIME explicitly, because in a list with a single row MySQL would compare it as a string.
  if (type === 'time') return inColumnCollation(column, key)
  if (kind !== 'text' || charset === 'utf8mb4' || key === 'null') return key
  return charset !== null && asciiCompatibleCharset.test(charset) && /^[ -~]*$/.test(key) ? key : inColumnCollation(column, key)
}

export const binaryCollation = /^(ascii|latin1|utf8(mb[34])?)_(0900_|nopad_)?bin$/
/** In these language-neutral collations, two different ASCII characters are equal only if they differ in case. */
export const caseOnlyCollation =
  /^((ascii|utf8(mb[34])?)_(general|unicode|unicode_520|0900|uca1400)|latin1_(general|swedish))(_nopad)?(_a[is])?_c[is]$/

/** Keys that the column may treat as equal produce the same string. Returns null if only the server can compare the key. */
function foldKey({ kind, collation }: Column, key: string): string | null {
  if (key === 'null') return key
  switch (kind) {
    case 'text': {
      if (collation === null || !key.startsWith("'")) return null
      // Most collations ignore trailing spaces.
      const text = key.slice(0, -1).trimEnd()
      if (binaryCollation.test(collation)) return text
      // A backslash may be the escape of a control character, which some collations ignore. So only the server can compare such a key.
      return caseOnlyCollation.test(collation) && /^[ -[\]-~]*$/.test(text) ? text.toLowerCase() : null
    }
    case 'moment':
      if (/^'\d{4}-\d\d-\d\d'$/.test(key)) return `${key.slice(0, -1)} 00:00:00.000'`
      return /^'\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}(?!000)(\d{3})?'$/.test(key) ? key : null
    case 'uuid':
      return key.startsWith("'") ? key.replaceAll('-', '').toLowerCase() : null
    case 'other':
      return null
    default:
      return key
  }
}

/**
 * The server may be unable to parse such a date or time. MariaDB would silently ignore it as a literal in a WHERE
 * clause, but reports an error if it is in a derived table.
 */
export const isNonstandardDatetime = (column: Column, key: string): boolean => column.kind === 'moment' && foldKey(column, key) === null

/** Returns true if the server is certain to treat all these keys as different. Each key has one literal per column. */
export function areDistinct(columns: readonly Column[], keys: readonly (readonly string[])[]): boolean {
  if (keys.length < 2 || columns.every(({ kind }) => kind === 'exact' || kind === 'bytes')) return true
  const seen = new Set<string>()
  for (const key of keys) {
    const parts = columns.map((column, index) => foldKey(column, key[index] as string))
    if (parts.includes(null)) return false
    seen.add(parts.join('\0'))
  }
  return seen.size === keys.length
}

/** The server prints a FLOAT without declared decimal places with only six digits. */
export const isLossyFloat = (column: Column | undefined): boolean => column?.kind === 'float' && column.scale === null
