import { expect, test } from 'vitest'
import { parseTraceparent } from './traceparent.ts'

test('the same traceparent twice names its trace, and two different ones name none', () => {
  const parent = `00-${'a'.repeat(32)}-${'b'.repeat(16)}-01`
  expect(parseTraceparent(`${parent}, ${parent}`)).toBe(parent)
  expect(parseTraceparent(`${parent}, ${parent.replace('a', 'c')}`)).toBeUndefined()
})
