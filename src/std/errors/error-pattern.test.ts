import { expect, it } from 'vitest'
import { errorPattern } from './error-pattern.ts'

it.each([
  ['no price for sku-17 in order 4711', 'no price for # in order #'],
  ['user 0f8fad5b-d9cb-469f-a165-70867728950e owes -12.50', 'user # owes #'],
  ['connect ECONNREFUSED 10.0.0.5:5432 at 2026-01-02T03:04:05.678Z.', 'connect ECONNREFUSED # at #.'],
  [`a wallet of "a" is locked by 'xKqPz', not xKqPzz: xKqPz`, `a wallet of "#" is locked by '#', not xKqPzz: #`],
  ['column "price" does not exist', 'column "price" does not exist'],
])('errorPattern masks the ids and numbers in %j, and keeps all other words', (message, pattern) => {
  expect(errorPattern({ message, key: 'a', id: 'xKqPz' })).toBe(pattern)
})
