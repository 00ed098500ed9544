import { expect, it, onTestFinished, vi } from 'vitest'
import { HoldOff } from './probe-backoff.ts'

it('ignores probe writes for longer each time that a probe was wrong, until a real write succeeds', () => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const holdOff = new HoldOff()
  const ignoredMs = (): number => {
    holdOff.failed()
    const failedAt = performance.now()
    while (!holdOff.believes() && performance.now() - failedAt < 60_000) vi.advanceTimersByTime(100)
    return performance.now() - failedAt
  }
  expect(Array.from({ length: 5 }, ignoredMs)).toEqual([1_000, 4_000, 16_000, 30_000, 30_000])
  holdOff.written()
  expect(ignoredMs()).toBe(1_000)
  holdOff.failed()
  holdOff.written()
  expect(holdOff.believes()).toBe(true)
})
