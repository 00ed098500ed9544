import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { digestOf, hash32, hash53 } from './hash.ts'

const shapes: Readonly<Record<string, (index: number) => string>> = {
  'numbers': (index) => String(index),
  'a prefix and numbers': (index) => `sku-${index}`,
  'numbers with leading zeros': (index) => String(index).padStart(12, '0'),
  'two parts': (index) => `tenant-${index % 7}/order-${Math.floor(index / 7)}`,
  'non-ASCII characters': (index) => String.fromCharCode(0x4e00 + (index % 20_000), 0x4e00 + Math.floor(index / 20_000)),
}

/** Generates arbitrary JavaScript strings, including unpaired surrogates and NUL characters. */
const anyText = fc.string({ unit: fc.integer({ min: 0, max: 0xffff }).map((unit) => String.fromCharCode(unit)) })

/**
 * Returns Pearson's chi-square statistic of the counts against a uniform distribution. For uniform counts, the result
 * is close to the degrees of freedom.
 */
function chiSquare(counts: readonly number[]): number {
  const mean = counts.reduce((sum, count) => sum + count, 0) / counts.length
  return counts.reduce((sum, count) => sum + (count - mean) ** 2 / mean, 0)
}

function spread(hash: (text: string) => number, shape: (index: number) => string, places: number, texts: number): number[] {
  const counts = new Array<number>(places).fill(0)
  for (let index = 0; index < texts; index++) counts[hash(shape(index)) % places]! += 1
  return counts
}

describe('hash32', () => {
  for (const [name, shape] of Object.entries(shapes)) {
    it(`spreads ${name} evenly over partitions`, () => {
      for (const partitions of [4, 16, 63, 64]) {
        // The limit is six standard deviations above the mean of the chi-square distribution. A uniform hash exceeds it about
        // once in 2,000 cases for 4 partitions, and much less often for more partitions.
        const freedom = partitions - 1
        expect(chiSquare(spread(hash32, shape, partitions, 20_000))).toBeLessThan(freedom + 6 * Math.sqrt(2 * freedom))
      }
    })
  }

  it('never changes its values, because a change would move existing keys to other partitions', () => {
    expect([hash32(''), hash32('a'), hash32('sku-1'), hash32('日本')]).toEqual([2872998923, 444641715, 1636000271, 236567117])
  })

  it('returns an unsigned 32-bit integer for any string', async () => {
    await fc.assert(
      fc.property(anyText, (text) => {
        const hash = hash32(text)
        expect(Number.isInteger(hash) && hash >= 0 && hash < 2 ** 32).toBe(true)
        expect(hash32(text)).toBe(hash)
      }),
    )
  })
})

describe('hash53', () => {
  it('returns a safe integer, and the same value for the same string', async () => {
    await fc.assert(
      fc.property(anyText, (text) => {
        const hash = hash53(text)
        expect(Number.isSafeInteger(hash) && hash >= 0).toBe(true)
        expect(hash53(text)).toBe(hash)
      }),
    )
  })

  for (const [name, shape] of Object.entries(shapes)) {
    it(`has no collisions among 200,000 strings made of ${name}`, () => {
      const seen = new Set<number>()
      for (let index = 0; index < 200_000; index++) seen.add(hash53(shape(index)))
      // The probability of a collision by chance is 200,000² / 2^54, or about 1 in 450,000.
      expect(seen.size).toBe(200_000)
    })

    it(`spreads ${name} evenly in both its low bits and its high bits`, () => {
      for (const bits of [(hash: number) => hash % 256, (hash: number) => Math.floor(hash / 2 ** 45)]) {
        expect(chiSquare(spread((text) => bits(hash53(text)), shape, 256, 50_000))).toBeLessThan(255 + 6 * Math.sqrt(2 * 255))
      }
    })
  }

  it('never changes its values, because they are stored, for example in the journal', () => {
    expect([hash53(''), hash53('a'), hash53('order.buy/default/1')]).toEqual([3338908027751811, 7929297801672961, 1257778783762832])
  })
})

describe('digestOf', () => {
  it('differs for different inputs, and never changes for the same input', () => {
    expect(digestOf('{"a":1}')).toBe('AVq9f1zFei3ZS3WQ8ErYCE')
    expect(digestOf('{"a":2}')).not.toBe(digestOf('{"a":1}'))
    expect(digestOf('x')).toHaveLength(22)
  })
})
