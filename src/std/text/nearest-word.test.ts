import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { nearestWord } from './nearest-word.ts'

const known = ['batchCommandsMax', 'batchBytesMax', 'lanes', 'partitions', 'retryBaseMs', 'retryMaxMs']

describe('nearestWord', () => {
  it('finds the intended word despite a missing letter or different capitalization', () => {
    expect(nearestWord('batchComandsMax', known)).toBe('batchCommandsMax')
    expect(nearestWord('lane', known)).toBe('lanes')
    expect(nearestWord('RETRYMAXMS', known)).toBe('retryMaxMs')
    expect(nearestWord('partitons', known)).toBe('partitions')
  })

  it('returns the closer of two similar words', () => {
    expect(nearestWord('retryBaxeMs', known)).toBe('retryBaseMs')
    expect(nearestWord('retryMaxM', known)).toBe('retryMaxMs')
  })

  it('returns null if no known word is similar', () => {
    expect(nearestWord('colour', known)).toBeNull()
    expect(nearestWord('x', [])).toBeNull()
  })

  it('returns a known word unchanged', async () => {
    await fc.assert(fc.property(fc.constantFrom(...known), (word) => void expect(nearestWord(word, known)).toBe(word)))
  })

  it('finds the intended word after any one character is deleted or replaced', async () => {
    await fc.assert(
      fc.property(fc.constantFrom(...known), fc.nat(), fc.constantFrom('', 'q', 'qq'), (word, at, put) => {
        const place = at % word.length
        expect(nearestWord(word.slice(0, place) + put + word.slice(place + 1), known)).toBe(word)
      }),
    )
  })
})
