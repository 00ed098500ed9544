/** Creates and compares ranks. See `ValueType.rank`. */
import { isDate } from 'node:util/types'
import { microsecondsOf } from '../../std/precise-dates.ts'
import { isStorable } from '../../std/text/storable-text.ts'
import type { NonNull, Rank } from '../table-contract.ts'

/** Compares in ascending order. Both ranks must be of one column. */
export function compareRanks(a: Rank, b: Rank): number {
  if (typeof a === 'number' && typeof b === 'number') return compare(a, b)
  if (typeof a === 'string') return typeof b === 'string' ? compare(a, b) : 1
  if (typeof b === 'string') return -1
  const [x, y] = [typeof a === 'number' ? a : a.nearest, typeof b === 'number' ? b : b.nearest]
  return compare(x, y) || compare(unitsOf(a), unitsOf(b))
}

const compare = <T>(a: T, b: T): number => (a < b ? -1 : a > b ? 1 : 0)

const placesMax = 30
const decimalPattern = new RegExp(`^-?\\d{1,35}(\\.\\d{1,${placesMax}})?$`)

/** A number stands for the digits that `String` prints, because those are sent to the database. */
function unitsOf(rank: Exclude<Rank, string>): bigint {
  const [whole, fraction = ''] = (typeof rank === 'number' ? String(rank) : rank.digits).split('.')
  return BigInt(whole + fraction.padEnd(placesMax, '0'))
}

/** Returns true if the number is printed without an exponent, and no engine takes it for another integer. */
const isPlain = (value: number): boolean => value === 0 || (Math.abs(value) >= 1e-6 && Math.abs(value) <= Number.MAX_SAFE_INTEGER)

export const doubleRank = (value: NonNull): Rank | null => (typeof value === 'number' && isPlain(value) ? value : null)

export function decimalRank(value: NonNull): Rank | null {
  if (typeof value !== 'string' && typeof value !== 'bigint') return doubleRank(value)
  const digits = String(value)
  if (!decimalPattern.test(digits)) return null
  const nearest = Number(digits)
  // Different decimals of up to 15 digits never share a double.
  return digits.length <= 15 && isPlain(nearest) ? nearest : { nearest, digits }
}

export const integerRank = (value: NonNull): Rank | null =>
  Number.isInteger(value) || (typeof value !== 'object' && /^-?\d{1,20}$/.test(String(value))) ? decimalRank(value) : null

const [timeMsMin, timeMsMax] = [Date.UTC(1_000, 0, 1), Date.UTC(10_000, 0, 1)]
/** Up to this time, a double has room for the microseconds. */
const preciseMsMax = 2 ** 42

/** An engine cuts finer microseconds than `stepMicroseconds` from a key but not from a bound, so they have no rank. */
export function timeRank(value: NonNull, stepMicroseconds: number): Rank | null {
  if (!isDate(value)) return null
  const [timeMs, microseconds] = [value.getTime(), microsecondsOf(value)]
  if (microseconds === 0) return timeMs >= timeMsMin && timeMs < timeMsMax ? timeMs : null
  return microseconds % stepMicroseconds === 0 && Math.abs(timeMs) < preciseMsMax ? timeMs + microseconds / 1_000 : null
}

export const bytesRank = (value: NonNull): Rank | null =>
  value instanceof Uint8Array ? Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('latin1') : null

/** Ranks text by code point. JavaScript compares UTF-16 units, so surrogates are moved behind all other units. */
export const codePointRank = (value: NonNull): Rank | null =>
  typeof value === 'string' && isStorable(value)
    ? value.replace(/[\ud800-\uffff]/g, (unit) => String.fromCharCode(unit.charCodeAt(0) + (unit < '\ue000' ? 0x2000 : -0x800)))
    : null
