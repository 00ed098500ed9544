import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { checkInteger } from './bounds.ts'
import { HeadraceError } from '../errors/errors.ts'

function codeOf(action: () => void): string | null {
  try {
    action()
    return null
  } catch (error) {
    return HeadraceError.is(error) ? error.code : String(error)
  }
}

describe('checkInteger', () => {
  it('accepts an integer only if it is between the minimum and the maximum', async () => {
    await fc.assert(
      fc.property(fc.integer(), fc.integer(), fc.nat(1_000_000), (value, min, width) => {
        const inside = value >= min && value <= min + width
        expect(codeOf(() => checkInteger('thingsMax', value, min, min + width))).toBe(inside ? null : 'option-invalid')
      }),
    )
  })

  it('rejects a value that is not a safe integer', () => {
    for (const value of [1.5, Number.NaN, Number.POSITIVE_INFINITY, 2 ** 53, '5', null, undefined, 5n, {}]) {
      expect(codeOf(() => checkInteger('thingsMax', value, 0, 10))).toBe('option-invalid')
    }
  })

  it('names the option and its allowed range in the error message', () => {
    expect(() => checkInteger('thingsMax', 11, 0, 10)).toThrow(/thingsMax must be a whole number from 0 to 10, not 11/)
    expect(() => checkInteger('thingsMax', 'x', 0, 10)).toThrow(/not string/)
  })
})
