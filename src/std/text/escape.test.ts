import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { escapeForDisplay, escapeLines } from './escape.ts'

/** The code points that must be escaped. They are listed as numbers, so that the test does not copy the regular expression under test. */
const ranges = [
  [0, 0x1f],
  [0x7f, 0x9f],
  [0x61c, 0x61c],
  [0x200e, 0x200f],
  [0x2028, 0x202e],
  [0x2066, 0x2069],
  [0xd800, 0xdfff],
] as const
const isUnseen = (code: number): boolean => ranges.some(([min, max]) => min <= code && code <= max)
const unseenIn = (text: string): string[] => [...text].filter((character) => isUnseen(character.codePointAt(0) ?? 0))

const unit = fc.oneof(
  fc.constantFrom(0x0a, 0x0d, 0x22, 0x5c),
  fc.integer({ min: 0, max: 0xffff }),
  ...ranges.map(([min, max]) => fc.integer({ min, max })),
)
const anyText = fc.array(unit, { maxLength: 30 }).map((units) => String.fromCharCode(...units))
const seeded = { seed: 24, numRuns: 500 }

describe('escaping untrusted text', () => {
  it('escapes all line breaks and control characters, and is idempotent', async () => {
    await fc.assert(
      fc.property(anyText, (text) => {
        expect(unseenIn(escapeForDisplay(text))).toEqual([])
        expect(escapeForDisplay(escapeForDisplay(text))).toBe(escapeForDisplay(text))
      }),
      seeded,
    )
  })

  it('leaves every other character unchanged, in any script and in emoji', () => {
    const changed: number[] = []
    for (let code = 0; code <= 0x1ffff; code += 1) {
      const character = String.fromCodePoint(code)
      if ((escapeForDisplay(character) !== character) !== isUnseen(code)) changed.push(code)
    }
    expect(changed).toEqual([])
    const ordinary = 'Köln 東京 می\u200cخواهم שלום हिन्दी 👩\u200d👩\u200d👧 ❤\ufe0f C:\\temp'
    expect(escapeForDisplay(ordinary)).toBe(ordinary)
  })

  it('preserves the parsed value of a JSON text', async () => {
    await fc.assert(
      fc.property(anyText, anyText, (name, text) => {
        expect(JSON.parse(escapeForDisplay(JSON.stringify({ [name]: [text] })))).toEqual({ [name]: [text] })
      }),
      seeded,
    )
  })

  it('prefixes each continuation line with a vertical bar when line breaks are kept', () => {
    expect(escapeLines('Error: a\r\nb\rc\n    at d')).toEqual(['Error: a', '  | b\\rc', '  |     at d'])
  })
})
