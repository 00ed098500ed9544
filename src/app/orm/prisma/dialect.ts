/** Defines what the driver adapter needs from each engine, and has the conversions that the engines share. */
import { isDate } from 'node:util/types'
import type { ArgType, ColumnTypeEnum, ConnectionInfo, Error as Failure, SqlQuery, SqlResultSet } from '@prisma/driver-adapter-utils'
import type { OrmSession } from '../session.ts'

export interface StatementResult extends SqlResultSet {
  /** The number of rows that the statement changed or returned. */
  readonly count: number
}

export interface Dialect {
  readonly connectionInfo: ConnectionInfo
  run(session: OrmSession, query: SqlQuery): Promise<StatementResult>
  /** Describes an error of the engine's driver in Prisma's terms. Prisma derives its error code from the description. */
  describe(error: Error): Failure
}

/** Prisma's codes are repeated here, so that the app needs no further package. The compiler checks them. */
export const columnTypes = {
  Int32: 0,
  Int64: 1,
  Float: 2,
  Double: 3,
  Numeric: 4,
  Boolean: 5,
  Text: 7,
  Date: 8,
  Time: 9,
  DateTime: 10,
  Json: 11,
  Bytes: 13,
  Uuid: 15,
  Int32Array: 64,
  Int64Array: 65,
  FloatArray: 66,
  DoubleArray: 67,
  NumericArray: 68,
  BooleanArray: 69,
  TextArray: 71,
  DateArray: 72,
  TimeArray: 73,
  DateTimeArray: 74,
  JsonArray: 75,
  BytesArray: 77,
  UuidArray: 78,
  UnknownNumber: 128,
} as const satisfies Partial<typeof ColumnTypeEnum>

/** Prisma passes dates, bytes and large integers as text. Returns the value that such a text stands for. */
export function decodeArgument(value: unknown, type: ArgType | undefined): unknown {
  if (typeof value !== 'string') return value
  if (type?.scalarType === 'datetime') return new Date(value)
  if (type?.scalarType === 'bytes') return Buffer.from(value, 'base64')
  return type?.scalarType === 'bigint' ? BigInt(value) : value
}

/** Converts an argument for PostgreSQL or MySQL. Prisma writes a date as its time in UTC, without an offset. */
export function serverArgument(encoded: unknown, type: ArgType | undefined): unknown {
  const value = decodeArgument(encoded, type)
  if (!isDate(value)) return value
  const [day, time] = value
    .toISOString()
    .replace(/^\+0*|(\.000)?Z$/g, '')
    .split('T')
  if (type?.dbType === 'DATE') return day
  return type?.dbType?.startsWith('TIME') === true && !type.dbType.startsWith('TIMESTAMP') ? time : `${day} ${time}`
}

export const nameIn = (message: string, pattern: RegExp): string => pattern.exec(message)?.[1] ?? ''
