/**
 * Values in the type of their column, and keys as their column compares them.
 *
 * The server converts whatever it is given: it compares a text with a number as
 * numbers (`'abc' = 0` is true), one double among exact numbers makes doubles of
 * all, and a letter that a character set lacks becomes a question mark, which may
 * be somebody's key. So each value is written as a literal of the column's own type,
 * and a key that no row can have is written as null, which is equal to nothing.
 */
import { isDate } from '../../../std/date.ts'
import { invalidValueError } from '../../../connections/constraint-violation.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { SqlValue } from '../../contract.ts'
import type { CanEncode } from './charsets.ts'
import { bytesLiteral, checkText, dateText, digitsMax, literal, numberText, scaleMax, type Quote } from './values.ts'

type ColumnKind = 'text' | 'exact' | 'bit' | 'double' | 'float' | 'bytes' | 'moment' | 'uuid' | 'other'

export interface Column {
  readonly name: string
  readonly kind: ColumnKind
  /** As `information_schema` names it: 'varchar'. */
  readonly type: string
  /** Its digits behind the point, where its type has a number of them. */
  readonly scale: number | null
  readonly isUnsigned: boolean
  readonly charset: string | null
  readonly collation: string | null
  /** Whether its character set has all letters of a text; null: it has every letter. */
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

/** A value to be stored in a column, or added to it. Throws 'sql-failed'. */
export function valueLiteral(column: Column, value: SqlValue | undefined, quote: Quote): string {
  const { kind, name } = column
  // Refuses what no column takes.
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
      // The server compares a FLOAT as the double that it is, and that is not 0.1.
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

/** A value that rows are looked for by: 'null' when the column cannot have it. Throws 'sql-failed'. */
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

/** MySQL may round such a key, and find the row of another one. */
const exceedsScale = ({ scale }: Column, key: string): boolean => (/\.(\d*[1-9])/.exec(key)?.[1]?.length ?? 0) > (scale ?? 0)

/** Numbers and dates as texts; anything else as it is. */
function textOf(value: SqlValue, name: string): SqlValue {
  if (typeof value === 'number') return numberText(value)
  if (typeof value === 'bigint' || typeof value === 'boolean') return String(BigInt(value))
  return isDate(value) ? `${dateText(value, name).replace(' ', 'T')}Z` : value
}

/** One spelling for each number. */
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

/** An expression that gives keys, so that they are compared with each other and with the column as the column does it. */
export function inColumnCollation({ kind, type, charset, collation }: Column, expression: string): string {
  if (charset !== null && collation !== null && kind === 'text') return `convert(${expression} using ${charset}) collate ${collation}`
  if (kind === 'moment') return `cast(${expression} as datetime(6))`
  if (type === 'time') return `cast(${expression} as time(6))`
  // Types of one of the two servers, which have no character set.
  return kind === 'text' || kind === 'uuid' ? `cast(${expression} as ${type})` : expression
}

/** A literal of `valueLiteral`, rounded as its column rounds it. */
export function asStored({ kind, type, scale }: Column, value: string): string {
  if (type === 'date') return `cast(cast(${value} as datetime) as date)`
  if (kind === 'moment' || type === 'time') return `cast(${value} as ${type === 'time' ? type : 'datetime'}(${scale ?? 0}))`
  return kind === 'exact' && value.includes('.') ? `round(${value}, ${scale ?? 0})` : value
}

/** Character sets that write ASCII as ASCII does, and most tables have. */
export const asciiCompatibleCharset = /^(ascii|latin1|utf8(mb[34])?)$/

/** A key as a constant beside its column. The server converts it by itself, but not in a list of rows, and never to JSON. */
export function keyConstant(column: Column, key: string): string {
  const { kind, type, charset } = column
  // In a list of one row, MySQL would compare it as a text.
  if (type === 'time') return inColumnCollation(column, key)
  if (kind !== 'text' || charset === 'utf8mb4' || key === 'null') return key
  return charset !== null && asciiCompatibleCharset.test(charset) && /^[ -~]*$/.test(key) ? key : inColumnCollation(column, key)
}

export const binaryCollation = /^(ascii|latin1|utf8(mb[34])?)_(0900_|nopad_)?bin$/
/** Collations of no language, in which signs of ASCII are equal in nothing but their case. */
export const caseOnlyCollation =
  /^((ascii|utf8(mb[34])?)_(general|unicode|unicode_520|0900|uca1400)|latin1_(general|swedish))(_nopad)?(_a[is])?_c[is]$/

/** A text that is the same for keys that may be one to the column; null: only the server can tell. */
function foldKey({ kind, collation }: Column, key: string): string | null {
  if (key === 'null') return key
  switch (kind) {
    case 'text': {
      if (collation === null || !key.startsWith("'")) return null
      // Most collations take spaces at the end for none.
      const text = key.slice(0, -1).trimEnd()
      if (binaryCollation.test(collation)) return text
      // A backslash stands for a control character, which counts for nothing in some of them.
      return caseOnlyCollation.test(collation) && /^[ -[\]-~]*$/.test(text) ? text.toLowerCase() : null
    }
    case 'moment':
      if (/^'\d{4}-\d\d-\d\d'$/.test(key)) return `${key.slice(0, -1)} 00:00:00.000'`
      return /^'\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}'$/.test(key) ? key : null
    case 'uuid':
      return key.startsWith("'") ? key.replaceAll('-', '').toLowerCase() : null
    case 'other':
      return null
    default:
      return key
  }
}

/** A moment that the server may be unable to read. As a constant, MariaDB would pass it over; in a derived table it is refused. */
export const isNonstandardDatetime = (column: Column, key: string): boolean => column.kind === 'moment' && foldKey(column, key) === null

/** Whether keys that are written differently are different keys, for certain. Each has a literal for each column. */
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

/** Of a FLOAT without places of its own, the server prints six digits. */
export const isLossyFloat = (column: Column | undefined): boolean => column?.kind === 'float' && column.scale === null
