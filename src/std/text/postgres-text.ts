/**
 * Converts values to and from PostgreSQL's text format. The format depends on the settings in
 * `databases/postgres/session-settings.ts`.
 *
 * Integers beyond 2^53 are returned as bigint, binary data as Uint8Array, and timestamps as a Date that keeps its
 * microseconds (`std/precise-dates.ts`). A `timestamp` without a time zone is both written and read as UTC.
 *
 * Values of type numeric, dates without a time, JSON and all types without a parser are returned as the text that
 * PostgreSQL prints, so no information is lost.
 */
import { isDate } from 'node:util/types'
import { HeadraceError } from '../errors/errors.ts'
import { valueRefusedError } from '../errors/value-refused.ts'
import { infiniteDate, isInfiniteDate, preciseIsoText, withMicroseconds } from '../precise-dates.ts'
import type { SqlValue } from '../sql-values.ts'

const oid = { bool: 16, bytea: 17, int8: 20, int2: 21, int4: 23, oid: 26, float4: 700, float8: 701, timestamp: 1114, timestamptz: 1184 }

const text = (value: string): string => value
const parsers: Readonly<Record<number, (value: string) => SqlValue>> = {
  [oid.bool]: (value) => value === 't',
  [oid.bytea]: parseBytea,
  [oid.int2]: Number,
  [oid.int4]: Number,
  [oid.oid]: Number,
  [oid.int8]: parseInt8,
  [oid.float4]: Number,
  [oid.float8]: Number,
  [oid.timestamp]: (value) => parseTimestamp(`${value}Z`, value),
  [oid.timestamptz]: (value) => parseTimestamp(value, value),
}

export const parserOf = (type: number): ((value: string) => SqlValue) => parsers[type] ?? text

function parseInt8(value: string): number | bigint {
  const number = Number(value)
  return Number.isSafeInteger(number) ? number : BigInt(value)
}

function parseBytea(value: string): Uint8Array {
  return Uint8Array.from(Buffer.from(value.slice(2), 'hex'))
}

/** Parses a timestamp such as `2026-01-31 12:00:00.123456+00`, which is ISO 8601 except for the space and the short zone offset. */
function parseTimestamp(value: string, raw: string): Date {
  const date = new Date(value.replace(' ', 'T').replace(/([+-]\d\d)$/, '$1:00'))
  return raw[4] !== '-' || Number.isNaN(date.getTime()) ? parseUnusualTimestamp(raw) : withMicroseconds(date, raw)
}

/** Parses infinity, a year BC or after 9999, and a zone offset with seconds. */
function parseUnusualTimestamp(value: string): Date {
  if (value.endsWith('infinity')) return infiniteDate(value.startsWith('-'))
  const [, digits, day, time, sign, offset = '', era] = /^(\d+)(-\d\d-\d\d) ([\d:.]+)(?:([+-])([\d:]+))?( BC)?$/.exec(value) ?? []
  const year = era === undefined ? Number(digits) : 1 - Number(digits)
  const localMs = Date.parse(`${year < 0 ? '-' : '+'}${String(Math.abs(year)).padStart(6, '0')}${day}T${time}Z`)
  const [hours = 0, minutes = 0, seconds = 0] = offset.split(':').map(Number)
  const date = new Date(localMs + (sign === '-' ? 1_000 : -1_000) * (hours * 3_600 + minutes * 60 + seconds))
  if (!Number.isNaN(date.getTime()) && !isInfiniteDate(withMicroseconds(date, value))) return date
  throw new HeadraceError('sql-failed', `PostgreSQL returned the timestamp '${value}', which a Date cannot represent. Select it as text.`)
}

/** If `keepsMicroseconds` is false, a date is written with milliseconds only. */
export function postgresTextOf(value: SqlValue | undefined, column: string, keepsMicroseconds = true): string | null {
  switch (typeof value) {
    case 'string':
      return value
    case 'number':
      if (Number.isNaN(value)) throw valueRefusedError(value, column)
      return String(value)
    case 'bigint':
    case 'boolean':
      return String(value)
    default:
      if (value === null) return null
      if (isDate(value) && !Number.isNaN(value.getTime())) return timestampText(value, keepsMicroseconds)
      if (value instanceof Uint8Array) return `\\x${Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('hex')}`
      throw valueRefusedError(value, column)
  }
}

/** Unlike ISO 8601, PostgreSQL accepts no plus or minus before the year, and has no year 0. */
function timestampText(date: Date, keepsMicroseconds: boolean): string {
  const [year, text] = [date.getUTCFullYear(), keepsMicroseconds ? preciseIsoText(date) : date.toISOString()]
  if (year >= 1 && year <= 9_999) return text
  if (isInfiniteDate(date)) return year < 0 ? '-infinity' : 'infinity'
  const rest = text.slice(text.indexOf('-', 1))
  return year > 0 ? `${year}${rest}` : `${String(1 - year).padStart(4, '0')}${rest} BC`
}
