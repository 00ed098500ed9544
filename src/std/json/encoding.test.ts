import { isUtf8 } from 'node:buffer'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { repeatCount } from '../../../test/support/tiers.ts'
import { Utf8Stream, utf8Fault } from './encoding.ts'
import { isStorable } from '../text/storable-text.ts'

test('utf8Fault locates the first invalid byte, and reports exactly the inputs that Node.js rejects as UTF-8', async () => {
  const byte = fc.constantFrom(0x41, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf, 0xc1, 0xc2, 0xdf, 0xe0, 0xed, 0xef, 0xf0, 0xf4, 0xf5)
  await fc.assert(
    fc.property(fc.array(byte, { maxLength: 5 }), (numbers) => {
      const bytes = Buffer.from(numbers)
      const fault = utf8Fault(bytes)
      return fault === null ? isUtf8(bytes) : !isUtf8(bytes) && isUtf8(bytes.subarray(0, fault.at))
    }),
    { numRuns: repeatCount({ some: 1_000, all: 5_000 }) },
  )
})

test('UTF-16 converts to the same UTF-8 bytes for any chunk size, and an incomplete character stays invalid', async () => {
  const text = fc.string({ unit: fc.constantFrom('a', '€', '\u0a0d', '😀', '\ud83d', '\ude00'), maxLength: 6 })
  const converted = (bytes: Buffer, size: number): Buffer => {
    const stream = new Utf8Stream()
    const parts: Buffer[] = []
    for (let at = 0; at < bytes.length; at += size) parts.push(stream.feed(bytes.subarray(at, at + size)))
    return Buffer.concat([...parts, stream.finish()])
  }
  await fc.assert(
    fc.property(text, fc.boolean(), fc.boolean(), fc.integer({ min: 1, max: 5 }), (input, bigEndian, odd, size) => {
      const units = Buffer.from(`\ufeff${input}`, 'utf16le')
      const bytes = Buffer.concat([bigEndian ? units.swap16() : units, Buffer.alloc(odd ? 1 : 0)])
      const whole = converted(bytes, bytes.length)
      expect(converted(bytes, size)).toEqual(whole)
      expect(isUtf8(whole)).toBe(!odd && isStorable(input))
      if (isUtf8(whole)) expect(whole.toString()).toBe(`\ufeff${input}`)
    }),
    { numRuns: 500 },
  )
})
