import { expect, onTestFinished, test, vi } from 'vitest'
import { HeadraceError } from '../errors/errors.ts'
import { insist, isPassing } from './retry.ts'

const away = new HeadraceError('engine-unavailable')
const how = { passes: isPassing, signal: undefined, baseMs: 10, maxMs: 30, random: () => 1 }

test('repeats what passes, with pauses that grow to their bound', async () => {
  const pauses: number[] = []
  const call = async () => (pauses.length < 4 ? Promise.reject(away) : 'done')
  expect(await insist(call, { ...how, pause: async (ms) => void pauses.push(ms) })).toBe('done')
  expect(pauses).toEqual([10, 20, 30, 30])
})

test.each([new HeadraceError('option-invalid'), new TypeError('a defect'), 'text'])('does not repeat after %s', async (error) => {
  const call = vi.fn().mockRejectedValue(error)
  await expect(insist(call, how)).rejects.toBe(error)
  expect(call).toHaveBeenCalledTimes(1)
})

test('throws the last error when its patience is over, which the tries use up as well', async () => {
  let now = 5_000
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now)
  onTestFinished(() => clock.mockRestore())
  const call = vi.fn(() => {
    now += 40
    return call.mock.calls.length < 9 ? Promise.reject(away) : 'too late'
  })
  const pause = async (ms: number) => {
    now += ms
  }
  await expect(insist(call, { ...how, patienceMs: 100, pause })).rejects.toBe(away)
  expect(call).toHaveBeenCalledTimes(3)
})

test('throws the last error when the signal aborts in a pause, and tries no more', async () => {
  const stop = new AbortController()
  const call = vi.fn().mockRejectedValue(away)
  const trying = insist(call, { ...how, signal: stop.signal, baseMs: 600_000, maxMs: 600_000 })
  setImmediate(() => stop.abort())
  await expect(trying).rejects.toBe(away)
  expect(call).toHaveBeenCalledTimes(1)
})
