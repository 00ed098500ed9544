import { expect, it, onTestFinished, vi } from 'vitest'
import { ProbeBackoff } from './probe-backoff.ts'

it('ignores successful probes for longer after each false recovery, until a real write succeeds', () => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const holdOff = new ProbeBackoff()
  const ignoredMs = (): number => {
    holdOff.recordFailure()
    const failedAt = performance.now()
    while (!holdOff.acceptsProbe() && performance.now() - failedAt < 60_000) vi.advanceTimersByTime(100)
    return performance.now() - failedAt
  }
  expect(Array.from({ length: 5 }, ignoredMs)).toEqual([1_000, 4_000, 16_000, 30_000, 30_000])
  holdOff.recordWrite()
  expect(ignoredMs()).toBe(1_000)
  holdOff.recordFailure()
  holdOff.recordWrite()
  expect(holdOff.acceptsProbe()).toBe(true)
})
