import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { performLimitsOf } from '../../app/perform.ts'
import { testSeed } from '../../../test/support/random-seed.ts'
import { CallLimiter } from './call-limiter.ts'

const call = { tenant: 'a' }

/** Starts all allowed calls after each of the gaps, and returns their times. */
function startTimes(calls: number, gaps: readonly number[], partitions = 1): number[] {
  const limiter = new CallLimiter(performLimitsOf('mail', { rate: { calls, seconds: 1 } }), partitions)
  const times: number[] = []
  let now = 0
  for (const gap of gaps) {
    now += gap
    for (let free = limiter.free(now); free > 0; free--) {
      if (limiter.takeTurn(call, now) > 0) throw new Error('A call that may start has no turn.')
      times.push(now)
    }
  }
  return times
}

test('no period has more calls than the rate allows', async () => {
  const gaps = fc.array(fc.constantFrom(0, 1, 7, 25, 50, 50, 120, 3_000), { minLength: 200, maxLength: 400 })
  await fc.assert(
    fc.property(fc.constantFrom(1, 2, 10, 37, 500), gaps, (calls, gaps) => {
      const times = startTimes(calls, gaps)
      return times.every((time, index) => index < calls || time - (times[index - calls] as number) >= 1_000)
    }),
    { seed: testSeed },
  )
})

test('a backlog gets 95% of the rate, which partitions share', () => {
  const gaps = new Array<number>(500).fill(20)
  expect(startTimes(1_000, gaps).length).toBeGreaterThan(9_500)
  expect(startTimes(1_000, gaps, 4).length).toSatisfy((count: number) => count > 2_375 && count <= 2_500)
})

test('the shares of the partitions add up to no more than the rate', () => {
  expect(startTimes(10, new Array<number>(1_000).fill(1), 4)).toHaveLength(2)
})

test('no further call starts while a call waits for its process', () => {
  const limiter = new CallLimiter(performLimitsOf('mail', { rate: { calls: 5, seconds: 1 } }), 1)
  limiter.takeSlot(call)
  expect(limiter.free(4_000)).toBe(0)
  limiter.takeTurn(call, 4_000)
  expect([limiter.free(4_000), limiter.free(4_200)]).toEqual([0, 1])
})

test('a call that is repeated waits for another turn', () => {
  const limiter = new CallLimiter(performLimitsOf('mail', { rate: { calls: 5, seconds: 1 } }), 1)
  expect([0, 0, 160].map((now) => limiter.takeTurn(call, now))).toEqual([0, 160, 0])
})

test('every call that may start gets its turn, at any rate', () => {
  for (let calls = 1; calls < 700; calls++) startTimes(calls, [Date.UTC(2030, 0), 1_000, 7, 50])
})

test('a clock that is set back does not stop the calls', () => {
  expect(startTimes(1, [3_600_000, -3_600_000, 1_050])).toEqual([3_600_000, 1_050])
})
