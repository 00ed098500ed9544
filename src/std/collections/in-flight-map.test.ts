import { describe, expect, it } from 'vitest'
import { promotedShare } from '../../../test/support/old-generation.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { createRandom } from '../random.ts'
import { InFlightMap } from './in-flight-map.ts'

describe('InFlightMap', () => {
  it('has the entries and the order of a Map', () => {
    const random = createRandom(testSeed)
    const [map, model] = [new InFlightMap<number, number>(), new Map<number, number>()]
    for (let step = 0; step < 5_000; step++) {
      const key = random.int(20)
      if (random.next() < 0.5) for (const each of [map, model]) each.set(key, step)
      else expect(map.delete(key)).toBe(model.delete(key))
      expect([map.size, map.get(key), map.keys()]).toEqual([model.size, model.get(key), [...model.keys()]])
    }
    expect([...map.values()]).toEqual([...model.values()])
    map.clear()
    expect(map.size).toBe(0)
  })

  it('does not yield an entry that was deleted during the iteration, even after many insertions', () => {
    const map = new InFlightMap<string, string>()
    for (const key of ['first', 'deleted', 'last']) map.set(key, key)
    const values = map.values()
    values.next()
    for (let step = 0; step < 1_000; step++) map.set('first', 'first')
    map.delete('deleted')
    expect([...values]).toEqual(['last'])
  })

  it('lets deleted entries be collected young', async () => {
    const map = new InFlightMap<number, unknown>()
    const share = await promotedShare(async (payload, index) => {
      map.set(index, payload)
      await Promise.resolve()
      map.delete(index)
    })
    expect(share).toBeLessThan(0.25)
  })
})
