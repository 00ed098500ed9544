import { expect, test } from 'vitest'
import { parseTraceparent } from './traceparent.ts'

test('parseTraceparent accepts a header that repeats one value, and ignores a header with two different values', () => {
  const parent = `00-${'a'.repeat(32)}-${'b'.repeat(16)}-01`
  expect(parseTraceparent(`${parent}, ${parent}`)).toBe(parent)
  expect(parseTraceparent(`${parent}, ${parent.replace('a', 'c')}`)).toBeUndefined()
})
