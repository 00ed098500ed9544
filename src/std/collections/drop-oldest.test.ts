import { expect, test } from 'vitest'
import { dropOldest } from './drop-oldest.ts'

test.each([
  [3, ['b', 'a', 'c']],
  [2, ['a', 'c']],
  [0, []],
])('dropOldest keeps only the newest %i keys of a Map or a Set', (sizeMax, left) => {
  const keys = ['b', 'a', 'c']
  for (const known of [new Set(keys), new Map(keys.map((key) => [key, 1]))]) {
    dropOldest(known, sizeMax)
    expect([...known.keys()]).toEqual(left)
  }
})
