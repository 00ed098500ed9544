import { describe, expect, it } from 'vitest'
import { createRandom } from '../../std/random.ts'
import { evenSpread, spreadOf } from './load-distribution.ts'

/**
 * Simulates the load on the first node, over many runs that assign each group of requests to a random node. Returns the
 * mean and the standard deviation.
 */
function drawn(nodes: number, pieces: readonly number[]): { readonly mean: number; readonly deviation: number } {
  const random = createRandom(11)
  const loads = Array.from({ length: 4_000 }, () => pieces.reduce((sum, size) => sum + (random.int(nodes) === 0 ? size : 0), 0))
  const mean = loads.reduce((sum, load) => sum + load, 0) / loads.length
  return { mean, deviation: Math.sqrt(loads.reduce((sum, load) => sum + (load - mean) ** 2, 0) / loads.length) }
}

describe('the predicted load per node', () => {
  it.each([
    ['single requests', 3, Array.from({ length: 300 }, () => 1)],
    ['a few connections', 4, Array.from({ length: 10 }, () => 30)],
    ['keys that include one hot key', 3, [200, ...Array.from({ length: 100 }, () => 1)]],
  ])('is the total divided by the number of nodes, with the simulated deviation for %s', (_name, nodes, pieces) => {
    const { mean, deviation } = spreadOf(pieces, nodes)
    const seen = drawn(nodes, pieces)
    expect(mean).toBeCloseTo(pieces.reduce((sum, size) => sum + size, 0) / nodes, 9)
    expect(Math.abs(seen.mean / mean - 1)).toBeLessThan(0.05)
    expect(Math.abs(seen.deviation / deviation - 1)).toBeLessThan(0.05)
  })

  it('can be computed from counts alone if all groups of requests have the same size', () => {
    const pieces = Array.from({ length: 64 }, () => 5)
    const { mean, deviation } = evenSpread(320, 64, 3)
    expect(mean).toBeCloseTo(spreadOf(pieces, 3).mean, 9)
    expect(deviation).toBeCloseTo(spreadOf(pieces, 3).deviation, 9)
    expect(evenSpread(320, 64, 1)).toEqual({ mean: 320, deviation: 0 })
  })
})
