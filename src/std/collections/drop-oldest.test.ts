import { expect, test } from 'vitest'
import { dropOldest } from './drop-oldest.ts'

test.each([
  [3, ['b', 'a', 'c']],
  [2, ['a', 'c']],
  [0, []],
])('leaves the newest %i keys of a Map and of a Set', (sizeMax, left) => {
  const keys = ['b', 'a', 'c']
  for (const known of [new Set(keys), new Map(keys.map((key) => [key, 1]))]) {
    dropOldest(known, sizeMax)
    expect([...known.keys()]).toEqual(left)
  }
})
