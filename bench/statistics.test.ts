import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { isMet, median, pairRatios, spread } from './statistics.ts'

const values = fc.array(fc.double({ min: 0.001, max: 1e9, noNaN: true }), { minLength: 1, maxLength: 30 })

describe('the median', () => {
  test('is the middle value, or the mean of the two middle ones', () => {
    expect(median([5])).toBe(5)
    expect(median([9, 1, 5])).toBe(5)
    expect(median([100, 1, 3, 2])).toBe(2.5)
  })

  test('sorts numerically, and does not modify its input', () => {
    const numbers = [10, 9, 100]
    expect(median(numbers)).toBe(10)
    expect(numbers).toEqual([10, 9, 100])
  })

  test('has as many values at or below it as at or above it', async () => {
    await fc.assert(
      fc.property(values, (numbers) => {
        const middle = median(numbers)
        const below = numbers.filter((each) => each <= middle).length
        const above = numbers.filter((each) => each >= middle).length
        expect(Math.min(below, above) * 2).toBeGreaterThanOrEqual(numbers.length)
      }),
    )
  })

  test('throws a RangeError for an empty list', () => {
    expect(() => median([])).toThrow(RangeError)
  })
})

test('the median of a spread lies between its minimum and its maximum', async () => {
  await fc.assert(
    fc.property(values, (numbers) => {
      const { median: middle, min, max } = spread(numbers)
      expect(min).toBeLessThanOrEqual(middle)
      expect(middle).toBeLessThanOrEqual(max)
      expect(numbers).toContain(min)
      expect(numbers).toContain(max)
    }),
  )
})

describe('per-round ratios', () => {
  test('divide the values that were measured in the same round', () => {
    expect(pairRatios([10, 20, 30], [5, 5, 10])).toEqual([2, 4, 3])
  })

  test('are not affected by a drift that changes both contenders equally', () => {
    expect(spread(pairRatios([10, 100, 1_000], [5, 50, 500]))).toEqual({ median: 2, min: 2, max: 2 })
  })

  test('throw a RangeError if the lists differ in length', () => {
    expect(() => pairRatios([1, 2], [1])).toThrow(RangeError)
  })
})

test('a goal is met by exactly its limit, and never by NaN', () => {
  expect(isMet(20, { atLeast: 20 })).toBe(true)
  expect(isMet(19.999, { atLeast: 20 })).toBe(false)
  expect(isMet(50, { atMost: 50 })).toBe(true)
  expect(isMet(50.001, { atMost: 50 })).toBe(false)
  expect(isMet(Number.NaN, { atLeast: 0 })).toBe(false)
  expect(isMet(Number.NaN, { atMost: 0 })).toBe(false)
})
