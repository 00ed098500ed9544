/**
 * Defines the column types that the engines have in common. Each type predicts the value that the database will store.
 * It does so only in simple cases, and returns `unknown` otherwise.
 */
import { isDate } from 'node:util/types'
import { isStorable } from '../../std/text/storable-text.ts'
import { type NonNull, unknown, type ValueType } from '../table-contract.ts'
import { instantText, microsecondsOf } from '../../std/precise-dates.ts'
import { bytesRank, decimalRank, doubleRank, integerRank, timeRank } from './ranks.ts'

export const opaque: ValueType = { store: () => unknown, fold: () => null }

const passThroughType = (isPlain: (value: NonNull) => boolean): ValueType => ({
  store: (value) => (isPlain(value) ? value : unknown),
  fold: String,
})

/** Converts an integer to the type that a read returns: bigint beyond 2^53, and number otherwise. */
const narrowInteger = (integerValue: bigint): number | bigint =>
  Number.isSafeInteger(Number(integerValue)) ? Number(integerValue) : integerValue

export function integer(min: bigint, max: bigint): ValueType {
  const storeFrom = (lowest: bigint): ValueType['store'] => {
    const [low, high] = [Math.max(Number(lowest), Number.MIN_SAFE_INTEGER), Math.min(Number(max), Number.MAX_SAFE_INTEGER)]
    return (value) => {
      // Adding zero turns -0 into 0.
      if (typeof value === 'number') return Number.isInteger(value) && value >= low && value <= high ? value + 0 : unknown
      if (typeof value !== 'bigint' && !(typeof value === 'string' && /^-?\d{1,20}$/.test(value))) return unknown
      const integerValue = BigInt(value)
      return integerValue >= lowest && integerValue <= max ? narrowInteger(integerValue) : unknown
    }
  }
  const sum = (a: NonNull, b: NonNull): NonNull =>
    typeof a === 'number' && typeof b === 'number' && Number.isSafeInteger(a + b) ? a + b : BigInt(a as number) + BigInt(b as number)
  return { store: storeFrom(min), fold: String, rank: integerRank, arithmetic: { amount: storeFrom(-max), sum } }
}

export const signedInteger = (bits: number): ValueType => integer(-(2n ** BigInt(bits - 1)), 2n ** BigInt(bits - 1) - 1n)

const scaleOf = (digits: string): number => (digits.includes('.') ? digits.length - digits.indexOf('.') - 1 : 0)
const unitsOf = (digits: string, places: number): bigint => BigInt(digits.replace('.', '') + '0'.repeat(places - scaleOf(digits)))

function decimalText(units: bigint, places: number): string {
  const digits = String(units < 0n ? -units : units).padStart(places + 1, '0')
  return `${units < 0n ? '-' : ''}${places === 0 ? digits : `${digits.slice(0, -places)}.${digits.slice(-places)}`}`
}

/** The values are read as strings. If `scale` is omitted, each value keeps its own number of decimal places. */
export function decimal(precision = 100, scale?: number): ValueType {
  const limit = 10n ** BigInt(precision)
  const store: ValueType['store'] = (value) => {
    const digits = typeof value === 'object' ? '' : String(value)
    if (!/^-?\d{1,100}(\.\d{1,100})?$/.test(digits)) return unknown
    const places = scale ?? scaleOf(digits)
    if (scaleOf(digits) > places) return unknown
    const units = unitsOf(digits, places)
    return units < limit && units > -limit ? decimalText(units, places) : unknown
  }
  const sum = (a: NonNull, b: NonNull): string => {
    const places = Math.max(scaleOf(String(a)), scaleOf(String(b)))
    return decimalText(unitsOf(String(a), places) + unitsOf(String(b), places), places)
  }
  const fold = (stored: NonNull): string => (String(stored).includes('.') ? String(stored).replace(/\.?0*$/, '') : String(stored))
  const coerce = (value: NonNull): NonNull => {
    const digits = String(value)
    // MySQL reads at most 30 decimal places exactly. All engines round a half away from zero.
    if (scale === undefined || typeof value === 'object' || !/^-?\d{1,30}\.\d{1,30}$/.test(digits) || scaleOf(digits) <= scale) return value
    const [units, step] = [unitsOf(digits, scaleOf(digits)), 10n ** BigInt(scaleOf(digits) - scale)]
    return decimalText((units + (units < 0n ? -step : step) / 2n) / step, scale)
  }
  return { store, coerce, fold, rank: decimalRank, isDecimal: true, arithmetic: { amount: store, sum } }
}

export function text(lengthMax: number, fold: (stored: string) => string | null = (stored) => stored): ValueType {
  return {
    store(value) {
      // Only the text of a 32-bit integer is predicted, because engines format other numbers differently.
      const stored = typeof value === 'number' && value === (value | 0) ? String(value) : value
      return typeof stored === 'string' && stored.length <= lengthMax && isStorable(stored) ? stored : unknown
    },
    fold: (stored) => fold(stored as string),
  }
}

export function bytes(lengthMin: number, lengthMax: number): ValueType {
  const { store } = passThroughType((value) => value instanceof Uint8Array && value.length >= lengthMin && value.length <= lengthMax)
  return { store, fold: (stored) => Buffer.from(stored as Uint8Array).toString('hex'), rank: bytesRank }
}

/** The upper limit of the range that the timestamp types of all engines can store. */
const timestampMsMax = Date.UTC(2038, 0, 1)

/** PostgreSQL rounds a half away from this time. */
const roundedMsMin = Date.UTC(2000, 0, 1)

/** How an engine converts a value that is written to a timestamp column. */
export interface TimestampInput {
  /** Rounds a number of the column's steps. */
  readonly round: (steps: number) => number
  /** Formats a date as the text that an ORM sends. */
  readonly textOf: (isoText: string) => string
}

/** Creates the type of a timestamp column with `places` digits of fractional seconds. */
export function timestamp(places: number, { round, textOf }: TimestampInput, msMax = timestampMsMax): ValueType {
  const stepMs = 10 ** Math.max(0, 3 - places)
  const stepMicroseconds = 10 ** (6 - places)
  const fits = (date: Date): boolean => date.getTime() % stepMs === 0 && microsecondsOf(date) % stepMicroseconds === 0
  const { store } = passThroughType((value) => isDate(value) && value.getTime() >= 1_000 && value.getTime() < msMax && fits(value))
  const coerce = (value: NonNull): NonNull => {
    const date = typeof value === 'string' ? new Date(value.replace(' ', 'T').replace(/Z?$/, 'Z')) : value
    if (!isDate(date) || !(date.getTime() >= roundedMsMin) || microsecondsOf(date) > 0) return value
    const text = textOf(date.toISOString())
    return [date, text, text.replace('.000', '')].includes(value as string) ? new Date(round(date.getTime() / stepMs) * stepMs) : value
  }
  return { store, coerce, fold: (stored) => instantText(stored as Date), rank: (value) => timeRank(value, stepMicroseconds) }
}

const isUuid = (value: NonNull): value is string => typeof value === 'string' && /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(value)

/** A UUID that is sorted by its bytes, as in PostgreSQL. */
export const uuid: ValueType = {
  store: (value) => (isUuid(value) ? value.toLowerCase() : unknown),
  fold: String,
  rank: (value) => (isUuid(value) ? value.toLowerCase() : null),
}

const dayMs = 86_400_000
const isDay = (value: NonNull): value is string =>
  typeof value === 'string' && /^[12]/.test(value) && new Date(value).toJSON()?.slice(0, 10) === value

export const date: ValueType = {
  ...passThroughType(isDay),
  // PostgreSQL cuts the time of day from a key, but not from a bound.
  rank: (value) => (isDay(value) ? Date.parse(value) : isDate(value) && value.getTime() % dayMs === 0 ? timeRank(value, 1_000) : null),
}
export const boolean: ValueType = {
  ...passThroughType((value) => typeof value === 'boolean'),
  rank: (value) => (typeof value === 'boolean' ? Number(value) : null),
}
export const double: ValueType = {
  ...passThroughType((value) => typeof value === 'number' && (Object.is(value, 0) || (Math.abs(value) > 1e-9 && Math.abs(value) < 1e15))),
  rank: doubleRank,
}

/** Returns the shortest number that is the same 32-bit float, for example 0.1 instead of 0.10000000149011612. */
export function shortestFloat(value: number): number {
  for (let digits = 6; digits <= 9; digits++) {
    const short = Number(value.toPrecision(digits))
    if (Math.fround(short) === value) return short
  }
  return value
}

/** A 32-bit float. Engines break ties differently, both between two floats and between two shortest numbers. */
export const float: ValueType = {
  store(value) {
    if (typeof value !== 'number' || double.store(value) === unknown || Math.abs(value) >= 1e7) return unknown
    const stored = Math.fround(value)
    const [short, mirrored] = [shortestFloat(stored), 2 * value - stored]
    const isBetweenFloats = value !== stored && Math.fround(mirrored) === mirrored
    return isBetweenFloats || (short !== stored && Number(stored.toPrecision(10)) === stored) ? unknown : short
  },
  fold: () => null,
}

export const oneOf = (labels: readonly string[]): ValueType => passThroughType((value) => labels.includes(value as string))

/** For values, such as booleans, that are converted before they are sent to the database. */
export const withConversion = (type: ValueType, convert: (value: NonNull) => NonNull): ValueType => ({
  ...type,
  store: (value) => type.store(convert(value)),
  ...(type.rank && { rank: (value) => type.rank?.(convert(value)) ?? null }),
})

export const booleanAsNumber = (value: NonNull): NonNull => (typeof value === 'boolean' ? Number(value) : value)
