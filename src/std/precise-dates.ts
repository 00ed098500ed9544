/**
 * Keeps the microseconds of a timestamp on the `Date` that a read returns. A `Date` has only milliseconds, so without
 * them a row could not be found again by its timestamp, and writing the row back would change the timestamp.
 *
 * The microseconds are in a non-enumerable property, so the value still compares, prints and serializes as a plain
 * `Date`. They apply only while the date's time is unchanged. A copy that is not made by `copyDate` loses them.
 */

const precision = Symbol('microseconds')

type PreciseDate = Date & { readonly [precision]?: { readonly timeMs: number; readonly microseconds: number } }

function attach(date: Date, microseconds: number): Date {
  return microseconds > 0 ? Object.defineProperty(date, precision, { value: { timeMs: date.getTime(), microseconds } }) : date
}

/**
 * Attaches the microseconds of `text`, such as `2026-01-31 12:00:00.123456+00`, to the new date that was parsed from
 * it. The parser must have truncated the fraction to milliseconds, as `new Date(text)` does. Returns the same date.
 */
export function withMicroseconds(date: Date, text: string): Date {
  const digits = /\.\d{3}(\d{1,3})/.exec(text)?.[1]
  return digits === undefined ? date : attach(date, Number(digits.padEnd(3, '0')))
}

/** Returns the microseconds after the date's last whole millisecond, from 0 to 999. */
export function microsecondsOf(date: Date): number {
  const attached = (date as PreciseDate)[precision]
  return attached?.timeMs === date.getTime() ? attached.microseconds : 0
}

/** The time of the latest `Date`. Its negation is the time of the earliest one. */
const timeMsMax = 8.64e15

/**
 * Returns the date that stands for a database's `infinity` or `-infinity`: the latest or the earliest `Date`. The
 * latest one gets microseconds, which distinguish it from a finite timestamp with the same time.
 */
export const infiniteDate = (isNegative: boolean): Date => (isNegative ? new Date(-timeMsMax) : attach(new Date(timeMsMax), 999))

export const isInfiniteDate = (date: Date): boolean =>
  date.getTime() === -timeMsMax || (date.getTime() === timeMsMax && microsecondsOf(date) > 0)

export const copyDate = (date: Date): Date => attach(new Date(date), microsecondsOf(date))

/** Formats a date as `toISOString` does, but with six fractional digits if the date has microseconds. */
export function preciseIsoText(date: Date): string {
  const [text, microseconds] = [date.toISOString(), microsecondsOf(date)]
  return microseconds === 0 ? text : `${text.slice(0, -1)}${String(microseconds).padStart(3, '0')}Z`
}

/** Returns a string that two dates share exactly when they are the same instant, to the microsecond. */
export const instantText = (date: Date): string => `${date.getTime()}+${microsecondsOf(date)}`
