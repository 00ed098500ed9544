import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { nearestWord } from './nearest-word.ts'

const known = ['batchCommandsMax', 'batchBytesMax', 'lanes', 'partitions', 'retryBaseMs', 'retryMaxMs']

describe('the nearest word', () => {
  it('is found over a slip, a swap and another case', () => {
    expect(nearestWord('batchComandsMax', known)).toBe('batchCommandsMax')
    expect(nearestWord('lane', known)).toBe('lanes')
    expect(nearestWord('RETRYMAXMS', known)).toBe('retryMaxMs')
    expect(nearestWord('partitons', known)).toBe('partitions')
  })

  it('is the closer one of two that are near', () => {
    expect(nearestWord('retryBaxeMs', known)).toBe('retryBaseMs')
    expect(nearestWord('retryMaxM', known)).toBe('retryMaxMs')
  })

  it('is none when nothing is near', () => {
    expect(nearestWord('colour', known)).toBeNull()
    expect(nearestWord('x', [])).toBeNull()
  })

  it('is the word itself when it is known', () => {
    fc.assert(fc.property(fc.constantFrom(...known), (word) => void expect(nearestWord(word, known)).toBe(word)))
  })

  it('is found over any one change of a character', () => {
    fc.assert(
      fc.property(fc.constantFrom(...known), fc.nat(), fc.constantFrom('', 'q', 'qq'), (word, at, put) => {
        const place = at % word.length
        expect(nearestWord(word.slice(0, place) + put + word.slice(place + 1), known)).toBe(word)
      }),
    )
  })
})
