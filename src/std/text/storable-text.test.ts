import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { isStorable } from './storable-text.ts'

describe('isStorable', () => {
  it('accepts exactly the strings that survive a UTF-8 round trip and contain no NUL character', async () => {
    const unit = fc.oneof(fc.integer({ min: 1, max: 0x7f }), fc.integer({ min: 0, max: 0xffff }), fc.integer({ min: 0xd7f0, max: 0xe010 }))
    await fc.assert(
      fc.property(fc.array(unit, { maxLength: 20 }), (units) => {
        const text = String.fromCharCode(...units)
        expect(isStorable(text)).toBe(Buffer.from(text).toString() === text && !units.includes(0))
      }),
    )
  })
})
