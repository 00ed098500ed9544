/** Realistic sample keys and values. Each engine's tests use them to describe their columns to the suite in `key-conformance.ts`. */
import * as fc from 'fast-check'
import type { SqlValue } from '../../../src/databases/contract.ts'

const bytes = (...values: number[]): Uint8Array => Uint8Array.from(values)
const at = (text: string): Date => new Date(`${text}Z`)

/** Sample keys for each kind of column. Values that some column type treats as the same key are adjacent in their list. */
export const keys = {
  texts: [
    'Ann',
    'ann',
    'ANN',
    'ann ',
    'ann  ',
    'änn',
    'a\u0308nn',
    'straße',
    'strasse',
    '',
    ' ',
    'NULL',
    'a"b\\c',
    "{a,'b}",
    '?',
    '日本',
    '🦜',
    '🦆',
  ],
  numbersForTexts: [112, '112', 112n, '0112', '112.0', 4915112345678, '4915112345678', 1.5, '1.5', 2n ** 60n + 1n, 0, 'zero'],
  integers: [7, '7', 7n, '07', 0, -0, '0', -7, '-7', 2147483647],
  bigints: [
    7,
    '7',
    7n,
    4915112345678,
    '4915112345678',
    2 ** 53 - 1,
    2n ** 53n,
    2n ** 53n + 1n,
    '9007199254740993',
    2n ** 63n - 1n,
    -(2n ** 63n),
  ],
  decimals: [1.5, '1.5', '1.50', 1.501, '1.502', 2, '2.00', 2n, 0.1, '0.10', '12345678901234567.01', '12345678901234567.02'],
  floats: [0.5, '0.5', '0.50', 0.1, 0.3, 0.1 + 0.2, 0, -0, 7, 7n, 16777216, 16777217, 1e21, 1e-30],
  moments: [
    at('2026-03-01T12:00:00.000'),
    at('2026-03-01T12:00:00.100'),
    at('2026-03-01T12:00:00.100'),
    '2026-03-01 12:00:00.1',
    at('2026-03-01T12:00:00.900'),
    at('2026-03-01T12:00:01.000'),
    // Both instants are 02:30 local time in Berlin, because daylight saving time ends between them.
    at('2026-10-25T00:30:00.000'),
    at('2026-10-25T01:30:00.000'),
  ],
  days: ['2026-03-01', '2026-3-1', at('2026-03-01T00:00:00.000'), '2026-01-03', '2026-03-02'],
  bytes: [bytes(192, 168), Buffer.from([192, 168]), bytes(193, 169), bytes(), bytes(0), bytes(0, 0), bytes(65), bytes(97), bytes(97, 32)],
  booleans: [true, 1, false, 0],
  uuids: ['a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a12'],
  json: ['{"a":1,"b":2}', '{"b": 2, "a": 1}', '{"a":1.0,"b":2}', '[1]', '"1"', '1', 'null'],
} satisfies Record<string, readonly SqlValue[]>

/**
 * Generates pairs of a value to write and the value that is expected when it is read back. `read` computes the expected
 * value, which by default equals the written value.
 */
export const readAs = <T extends SqlValue>(
  written: fc.Arbitrary<T>,
  read: (value: T) => SqlValue = (value) => value,
): fc.Arbitrary<readonly [SqlValue, SqlValue]> => written.map((value) => [value, read(value)])

const int64 = fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n })
const noMinusZero = (value: number): number => value + 0
const text = fc.oneof(
  fc.constantFrom(...keys.texts),
  fc.string({ unit: 'binary', maxLength: 10 }).map((value) => value.replaceAll('\0', '')),
)
const moment = (min: string, max: string): fc.Arbitrary<Date> => fc.date({ min: at(min), max: at(max), noInvalidDate: true })

export const values = {
  texts: fc.oneof(readAs(text), readAs(fc.oneof(fc.maxSafeInteger(), int64, fc.constant(1.5)), String)),
  integers: fc.oneof(readAs(fc.integer()), readAs(fc.integer().map(String), Number)),
  bigints: fc.oneof(
    readAs(fc.maxSafeInteger()),
    readAs(fc.oneof(int64, int64.map(String)), (value) => (Number.isSafeInteger(Number(value)) ? Number(value) : BigInt(value))),
  ),
  /** Decimal strings with two fractional digits. */
  decimals: readAs(fc.tuple(int64, fc.integer({ min: 10, max: 99 })).map(([whole, cents]) => `${whole}.${cents}`)),
  doubles: readAs(fc.double({ noNaN: true, noDefaultInfinity: true }).map(noMinusZero)),
  /** Numbers that a 4-byte float can store exactly, including numbers that need all of its digits. */
  floats: readAs(fc.oneof(fc.integer({ min: -16777215, max: 16777215 }), fc.constantFrom(1234567.5, 0.5))),
  moments: (min = '1000-01-01T00:00:00', max = '9999-12-31T23:59:59') =>
    fc.oneof(moment(min, max), moment('2026-01-01T00:00:00', '2027-01-01T00:00:00')),
  days: readAs(moment('1000-01-01T00:00:00', '9999-12-31T00:00:00').map((date) => date.toISOString().slice(0, 10))),
  bytes: readAs(fc.uint8Array({ maxLength: 16 })),
  uuids: readAs(fc.uuid({ version: 4 })),
  /** JSON documents, formatted the way the database servers print them. */
  json: readAs(
    fc.oneof(
      fc.constantFrom('null', '"a\\"b\\\\"', '[1, 2]', '{"a": "ä"}'),
      int64.map((n) => `{"n": ${n}}`),
    ),
  ),
}
