import { isDate } from 'node:util/types'
import { runInNewContext } from 'node:vm'
import { expect, test } from 'vitest'

test('recognizes a Date from any JavaScript realm', () => {
  expect([new Date(0), new Date(Number.NaN), runInNewContext('new Date(0)')].map(isDate)).toEqual([true, true, true])
})

test('returns false for values that are not Dates', () => {
  expect([null, undefined, 0, '1970-01-01', {}, { getTime: () => 0 }, new Uint8Array(1)].filter(isDate)).toEqual([])
})
