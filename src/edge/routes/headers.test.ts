import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { checkId, readIdempotencyKey, readPrefer } from './headers.ts'

const limits = { waitMsDefault: 30_000, waitMsMax: 60_000 }

function codeOf(action: () => unknown): string {
  try {
    action()
  } catch (error) {
    return HeadraceError.is(error) ? error.code : String(error)
  }
  return 'none'
}

const visible = fc
  .string({ unit: fc.integer({ min: 0x21, max: 0x7e }).map((code) => String.fromCharCode(code)), minLength: 1, maxLength: 128 })
  .filter((id) => id !== '.' && id !== '..')

describe('the Idempotency-Key header', () => {
  test('yields the same id with and without quotation marks', async () => {
    await fc.assert(
      fc.property(visible, (id) => {
        expect(readIdempotencyKey(`"${id.replace(/["\\]/g, '\\$&')}"`)).toBe(id)
        if (!id.startsWith('"')) expect(readIdempotencyKey(id)).toBe(id)
      }),
    )
  })

  test('is accepted if it is repeated with the same key, and refused if the keys differ', async () => {
    const key = fc.oneof(visible, fc.string({ unit: fc.constantFrom('a', ',', '"', '\\'), minLength: 1, maxLength: 4 }))
    const written = (id: string, bare: boolean): string => (bare && !id.startsWith('"') ? id : JSON.stringify(id))
    await fc.assert(
      fc.property(key, key, fc.boolean(), fc.boolean(), (id, other, bare, otherBare) => {
        expect(readIdempotencyKey(written(id, bare))).toBe(id)
        expect(readIdempotencyKey(`${written(id, bare)}, ${written(id, otherBare)}`)).toBe(id)
        if (other !== id)
          expect(() => readIdempotencyKey([written(id, bare), written(other, otherBare)])).toThrow('2 Idempotency-Key header fields')
      }),
      { numRuns: 500, examples: [['a","a', 'a', true, true]] },
    )
  })

  test('is read as one key if it contains a comma, unless the comma separates two quoted keys', () => {
    expect(readIdempotencyKey('k1,k1')).toBe('k1,k1')
    expect(readIdempotencyKey('"k1","k1"')).toBe('k1')
    expect(() => readIdempotencyKey('"k1, k1"')).toThrow('a space at position 4')
  })

  test.each([
    ['nothing', undefined, 'id-missing'],
    ['an empty value', '', 'id-invalid'],
    ['an empty string', '""', 'id-invalid'],
    ['a space', 'a b', 'id-invalid'],
    ['two headers, which Node.js joins', 'a, b', 'id-invalid'],
    ['an unclosed quote', '"a', 'id-invalid'],
    ['an invalid escape sequence', '"a\\n"', 'id-invalid'],
    ['text after the closing quote', '"a";b=1', 'id-invalid'],
    ['129 characters', 'x'.repeat(129), 'id-invalid'],
    ['129 characters, quoted', `"${'x'.repeat(129)}"`, 'id-invalid'],
    ['a non-ASCII character', 'ü', 'id-invalid'],
    ['a path that a URL cannot express', '..', 'id-invalid'],
  ])('is refused with %s', (_what, header, code) => {
    expect(codeOf(() => readIdempotencyKey(header))).toBe(code)
  })

  test('is accepted with 128 characters', () => {
    expect(checkId('x'.repeat(128))).toHaveLength(128)
  })
})

describe('the Prefer header', () => {
  test.each([
    [undefined, 30_000, undefined],
    ['wait=2', 2_000, 'wait=2'],
    ['Wait=2', 2_000, 'wait=2'],
    ['wait="3"', 3_000, 'wait=3'],
    ['wait = 4; x=1', 4_000, 'wait=4'],
    ['wait=1, wait=9', 1_000, 'wait=1'],
    ['wait=0', 0, 'wait=0'],
    ['wait=99999', 60_000, 'wait=60'],
    ['respond-async', 0, 'respond-async'],
    ['respond-async, wait=5', 5_000, 'respond-async, wait=5'],
    ['wait=5, respond-async', 5_000, 'respond-async, wait=5'],
    ['handling=lenient', 30_000, undefined],
    ['wait=-1', 30_000, undefined],
    ['wait=soon', 30_000, undefined],
    ['wait', 30_000, undefined],
    ['', 30_000, undefined],
  ])('with the value %s sets a wait of %d ms', (header, waitMs, applied) => {
    expect(readPrefer(header, limits)).toEqual({ waitMs, applied })
  })

  test('never sets a wait that is negative or longer than waitMsMax', async () => {
    await fc.assert(
      fc.property(fc.string(), (header) => {
        const { waitMs } = readPrefer(header, limits)
        expect(waitMs).toBeGreaterThanOrEqual(0)
        expect(waitMs).toBeLessThanOrEqual(limits.waitMsMax)
      }),
    )
  })
})
