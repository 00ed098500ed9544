import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { Checkup, Trouble } from './health-probe.ts'
import { deferred } from './deferred.ts'
import { Lifetime } from './lifetime.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

/** A server that is silent, or refuses, from `down()` until `up()`. */
function watched(way: 'silent' | 'refuses', silent: string | null = 'It is silent.') {
  let back: ReturnType<typeof deferred<void>> | null = null
  const ask = async (): Promise<void> => {
    if (back !== null && way === 'refuses') throw new Error('It refuses.')
    await back?.promise
  }
  const life = new Lifetime()
  const up = (): void => {
    back?.resolve()
    back = null
  }
  return { life, checkup: new Checkup(life, ask, silent), down: () => (back = deferred()), up }
}

test.each(['silent', 'refuses'] as const)('a server that %s: never told under two seconds, always within three', async (way) => {
  for (let phaseMs = 0; phaseMs < 500; phaseMs += 70) {
    const { life, checkup, down, up } = watched(way)
    const reasonsIn = async (ms: number): Promise<(string | null)[]> => {
      const reasons = new Set<string | null>()
      for (let left = ms; left > 0; left -= 50) reasons.add(await vi.advanceTimersByTimeAsync(50).then(() => checkup.reason))
      return [...reasons]
    }
    await vi.advanceTimersByTimeAsync(phaseMs)
    for (let stall = 0; stall < 2; stall++) {
      down()
      expect(await reasonsIn(1_950)).toEqual([null])
      up()
      expect(await reasonsIn(500)).toEqual([null])
    }
    down()
    expect(await reasonsIn(3_000)).toEqual([null, way === 'silent' ? 'It is silent.' : 'It refuses.'])
    up()
    expect((await reasonsIn(300)).at(-1)).toBeNull()
    await life.close()
    expect(vi.getTimerCount()).toBe(0)
  }
})

test('a question that may take long is no trouble, and holds up no close', async () => {
  const { life, checkup, down } = watched('silent', null)
  down()
  await vi.advanceTimersByTimeAsync(10_000)
  expect(checkup.reason).toBeNull()
  await life.close()
})

test('time in which this process stood still does not make a trouble last', () => {
  const trouble = new Trouble()
  trouble.seen('It is silent.')
  vi.advanceTimersByTime(60_000)
  trouble.seen('It is silent.')
  expect(trouble.reason).toBeNull()
})
