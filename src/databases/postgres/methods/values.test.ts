import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { arrayOf } from './values.ts'

it('quotes every string of an array, and escapes only quotes and backslashes', async () => {
  const text = fc.string({ unit: fc.constantFrom(...'"\\nu,{} \n\t\x01\x7fé😀\u2028') })
  const itemOf = (value: string | number | null): string =>
    typeof value === 'string' ? `"${value.replaceAll('\\', '\\\\').replaceAll('"', '\\"')}"` : String(value ?? 'NULL')
  await fc.assert(
    fc.property(fc.array(fc.oneof(text, fc.double({ noNaN: true }), fc.constant(null)), { maxLength: 4 }), (values) => {
      expect(arrayOf(values, 'column')).toBe(`{${values.map(itemOf).join(',')}}`)
    }),
    { numRuns: 1_000 },
  )
})

it.each(['a\0', '\ud83d', Number.NaN, undefined])('refuses an array with %j', (value) => {
  expect(() => arrayOf(['a', value], 'column')).toThrow('column')
})
