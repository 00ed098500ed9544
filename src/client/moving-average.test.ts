import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { MovingAverage } from './moving-average.ts'

const windowMs = 1_000
const seen = fc.array(fc.record({ value: fc.double({ min: 0, max: 1e6, noNaN: true }), pauseMs: fc.integer({ min: 0, max: 5_000 }) }), {
  minLength: 1,
  maxLength: 50,
})

test('weights each value by the interval that it covers, and decays all values at the same rate', async () => {
  await fc.assert(
    fc.property(seen, fc.integer({ min: 0, max: 5_000 }), (observations, quietMs) => {
      const average = new MovingAverage(windowMs)
      const times: number[] = []
      let now = 0
      for (const { value, pauseMs } of observations) {
        now += pauseMs
        times.push(now)
        average.observe(value, now)
      }
      now += quietMs
      // The reference model stores all values. Value i covers the time since value i - 1, and the first value covers all earlier time.
      const expected = observations.reduce((sum, { value }, i) => {
        const since = i === 0 ? Number.NEGATIVE_INFINITY : (times[i - 1] as number)
        return sum + value * (Math.exp(((times[i] as number) - now) / windowMs) - Math.exp((since - now) / windowMs))
      }, 0)
      expect(average.value(now)).toBeCloseTo(expected, 3)
    }),
  )
})

test('returns null before the first observation', () => {
  expect(new MovingAverage(windowMs).value(5)).toBeNull()
})
