import { expect, it } from 'vitest'
import { isPlainRead } from './sql-text.ts'

it.each(['\n', '\r\n'])('sees a function call across a comment that ends with %j', (newline) => {
  expect(isPlainRead([`select count(*) -- all${newline} from line`])).toBe(true)
  expect(isPlainRead([`select refill -- all.${newline}(1)`])).toBe(false)
})
