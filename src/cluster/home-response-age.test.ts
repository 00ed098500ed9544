import { expect, it, onTestFinished, vi } from 'vitest'
import { repeatUntilFresh } from './home-response-age.ts'

it.each(['performance', 'Date'] as const)(
  'repeats a request if the process was paused during it, according to the %s clock',
  async (clock) => {
    vi.useFakeTimers({ toFake: [clock] })
    onTestFinished(() => void vi.useRealTimers())
    const tookMs = [60_000, 2_000, 1_900, 0]
    await repeatUntilFresh(async () => void vi.advanceTimersByTime(tookMs.shift() ?? 0))
    expect(tookMs).toEqual([0])
  },
)
