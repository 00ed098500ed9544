import { describe, expect, it } from 'vitest'
import { createRandom } from './random.ts'

describe('a seeded random generator', () => {
  it('returns the same numbers for the same seed, and different numbers for a different seed', () => {
    const draw = (seed: number): number[] => {
      const random = createRandom(seed)
      return Array.from({ length: 20 }, () => random.int(1_000_000))
    }
    expect(draw(7)).toEqual(draw(7))
    expect(draw(7)).not.toEqual(draw(8))
    expect(draw(1)).not.toEqual(draw(1 + 2 ** 32))
  })

  it('never changes its sequence, so that a seed in a bug report stays reproducible', () => {
    const random = createRandom(1)
    expect([random.int(1000), random.int(1000), random.int(1000), random.int(1000)]).toEqual([91, 888, 434, 746])
  })

  it('distributes its numbers uniformly', () => {
    const random = createRandom(3)
    const counts = new Array<number>(10).fill(0)
    for (let i = 0; i < 100_000; i++) counts[random.int(10)]! += 1
    for (const count of counts) expect(Math.abs(count - 10_000)).toBeLessThan(500)
  })

  it('stays within its bounds', () => {
    const random = createRandom(5)
    for (let i = 0; i < 10_000; i++) {
      const value = random.between(3, 5)
      expect(value === 3 || value === 4 || value === 5).toBe(true)
      expect(random.next()).toBeLessThan(1)
    }
    expect(() => random.int(0)).toThrow(RangeError)
    expect(() => random.pick([])).toThrow(RangeError)
  })

  it('draws from a Zipf distribution with zipf(), in which the first value is the most frequent', () => {
    const random = createRandom(2)
    const counts = [0, 0, 0, 0, 0]
    for (let n = 0; n < 20_000; n++) counts[random.zipf(5)]! += 1
    const harmonic = 1 + 1 / 2 + 1 / 3 + 1 / 4 + 1 / 5
    for (const [k, count] of counts.entries()) expect(Math.abs(count - 20_000 / (k + 1) / harmonic)).toBeLessThan(500)
    expect(() => random.zipf(0)).toThrow(RangeError)
  })

  it('gives each fork its own sequence, regardless of the numbers that the parent has drawn', () => {
    const parent = createRandom(9)
    const early = parent.fork('kills').int(1e9)
    parent.next()
    expect(parent.fork('kills').int(1e9)).toBe(early)
    expect(parent.fork('orders').int(1e9)).not.toBe(early)
  })

  it('shuffles a list without losing items', () => {
    const items = Array.from({ length: 100 }, (_, i) => i)
    const shuffled = createRandom(11).shuffle(items)
    expect(shuffled).not.toEqual(items)
    expect([...shuffled].sort((a, b) => a - b)).toEqual(items)
  })
})
