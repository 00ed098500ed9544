/** Outages in which each write fails at once. overload.test.ts has the others, on real apps. */
import { expect, it, onTestFinished, vi } from 'vitest'
import { CatchUp } from './catch-up.ts'

it.each([
  ['keep coming', 100, true],
  ['come once a minute', 60_000, false],
])('the time between failed writes, while commands %s (every %i ms), is a stop: %s', (_, everyMs, isStop) => {
  vi.useFakeTimers({ toFake: ['performance'] })
  onTestFinished(() => void vi.useRealTimers())
  const catchUp = new CatchUp(false)
  for (let turn = 0; turn <= 20; turn++) {
    vi.advanceTimersByTime(everyMs)
    catchUp.turnBegins('calm')
    catchUp.turnEnded(1, turn < 20)
  }
  expect(catchUp.isUnderWay).toBe(isStop)
})
