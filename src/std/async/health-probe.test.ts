import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { HealthProbe, SustainedFailure } from './health-probe.ts'
import { Lifetime } from './lifetime.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

/**
 * Creates a health probe for a fake server. Between `down()` and `up()`, the server either does not respond or returns
 * errors, depending on `failureMode`.
 */
function watched(failureMode: 'silent' | 'refuses', silent: string | null = 'It is silent.') {
  let recovery: PromiseWithResolvers<void> | null = null
  const probe = async (): Promise<void> => {
    if (recovery !== null && failureMode === 'refuses') throw new Error('It refuses.')
    await recovery?.promise
  }
  const lifetime = new Lifetime()
  const up = (): void => {
    recovery?.resolve()
    recovery = null
  }
  return { lifetime, healthProbe: new HealthProbe(lifetime, probe, silent), down: () => (recovery = Promise.withResolvers()), up }
}

test.each(['silent', 'refuses'] as const)(
  'never reports an outage under two seconds, and always reports a longer one within three (mode: %s)',
  async (failureMode) => {
    for (let phaseMs = 0; phaseMs < 500; phaseMs += 70) {
      const { lifetime, healthProbe, down, up } = watched(failureMode)
      const reasonsIn = async (ms: number): Promise<(string | null)[]> => {
        const reasons = new Set<string | null>()
        for (let left = ms; left > 0; left -= 50) reasons.add(await vi.advanceTimersByTimeAsync(50).then(() => healthProbe.reason))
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
      expect(await reasonsIn(3_000)).toEqual([null, failureMode === 'silent' ? 'It is silent.' : 'It refuses.'])
      up()
      expect((await reasonsIn(300)).at(-1)).toBeNull()
      await lifetime.close()
      expect(vi.getTimerCount()).toBe(0)
    }
  },
)

test('a probe that is allowed to take long causes no reported problem, and does not delay close()', async () => {
  const { lifetime, healthProbe, down } = watched('silent', null)
  down()
  await vi.advanceTimersByTimeAsync(10_000)
  expect(healthProbe.reason).toBeNull()
  await lifetime.close()
})

test('time during which this process was paused does not make a failure count as sustained', () => {
  const problem = new SustainedFailure()
  problem.record('It is silent.')
  vi.advanceTimersByTime(60_000)
  problem.record('It is silent.')
  expect(problem.reason).toBeNull()
})
