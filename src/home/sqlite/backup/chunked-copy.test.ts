import { expect, onTestFinished, test, vi } from 'vitest'
import { createThrottle } from './chunked-copy.ts'

test.each([
  { workMs: 3, restMs: 3 },
  { workMs: 10_000, restMs: 100 },
])('while the app is running, $workMs ms of reading are followed by a pause of $restMs ms', async ({ workMs, restMs }) => {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const rest = createThrottle(true)
  for (let round = 0; round < 3; round++) {
    vi.advanceTimersByTime(workMs)
    const startedAt = performance.now()
    await Promise.all([rest(), vi.runAllTimersAsync()])
    expect(performance.now() - startedAt).toBe(restMs)
  }
})
