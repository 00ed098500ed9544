import { describe, expect, it } from 'vitest'
import { SequenceMap } from './sequence-map.ts'
import { createRandom } from '../random.ts'

describe('SequenceMap', () => {
  it('gets, removes and lists values like a Map, even when the sequence numbers wrap around', () => {
    const random = createRandom(1)
    const numbered = new SequenceMap<{ readonly n: number }>()
    const model = new Map<number, { readonly n: number }>()
    // Start near the largest 32-bit number, so that the sequence numbers wrap around to 0.
    let number = 2 ** 32 - 3_000
    for (let step = 0; step < 20_000; step++) {
      if (random.next() < 0.5) {
        // Sometimes the same sequence number is set twice.
        if (random.next() < 0.9) number = (number + 1) >>> 0
        numbered.set(number, { n: number })
        model.set(number, { n: number })
      } else {
        const some = (number - random.int(400)) >>> 0
        expect(numbered.get(some)).toEqual(model.get(some))
        expect(numbered.remove(some)).toEqual(model.get(some))
        model.delete(some)
      }
      expect(numbered.size).toBe(model.size)
    }
    expect([...numbered]).toEqual([...model.values()])
    numbered.clear()
    expect([numbered.size, [...numbered]]).toEqual([0, []])
  })
})
