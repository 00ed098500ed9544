import { expect, onTestFinished, test, vi } from 'vitest'
import { HeadraceError } from '../errors/errors.ts'
import { retry, isRetryable } from './retry.ts'

const unavailable = new HeadraceError('engine-unavailable')
const options = { shouldRetry: isRetryable, signal: undefined, baseMs: 10, maxMs: 30, random: () => 1 }

test('retries after transient errors, with delays that grow up to maxMs', async () => {
  const pauses: number[] = []
  const call = async () => (pauses.length < 4 ? Promise.reject(unavailable) : 'done')
  expect(await retry(call, { ...options, pause: async (ms) => void pauses.push(ms) })).toBe('done')
  expect(pauses).toEqual([10, 20, 30, 30])
})

test.each([new HeadraceError('option-invalid'), new TypeError('a defect'), 'text'])('does not retry after %s', async (error) => {
  const call = vi.fn().mockRejectedValue(error)
  await expect(retry(call, options)).rejects.toBe(error)
  expect(call).toHaveBeenCalledTimes(1)
})

test('throws the last error after maxElapsedMs, which includes the time spent in attempts', async () => {
  let now = 5_000
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now)
  onTestFinished(() => clock.mockRestore())
  const call = vi.fn(() => {
    now += 40
    return call.mock.calls.length < 9 ? Promise.reject(unavailable) : 'too late'
  })
  const pause = async (ms: number) => {
    now += ms
  }
  await expect(retry(call, { ...options, maxElapsedMs: 100, pause })).rejects.toBe(unavailable)
  expect(call).toHaveBeenCalledTimes(3)
})

test('throws the last error and stops retrying if the signal aborts during a delay', async () => {
  const stop = new AbortController()
  const call = vi.fn().mockRejectedValue(unavailable)
  const trying = retry(call, { ...options, signal: stop.signal, baseMs: 600_000, maxMs: 600_000 })
  setImmediate(() => stop.abort())
  await expect(trying).rejects.toBe(unavailable)
  expect(call).toHaveBeenCalledTimes(1)
})
