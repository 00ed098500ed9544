import { getEventListeners } from 'node:events'
import { afterEach, expect, test, vi } from 'vitest'
import { Wakeup } from './wakeup.ts'
import { late, within } from './within.ts'

afterEach(() => vi.useRealTimers())

test('remembers one wake-up that comes while nobody waits', async () => {
  const wakeup = new Wakeup()
  wakeup.wake()
  wakeup.wake()
  await wakeup.wait()
  expect(await within(wakeup.wait(), 10)).toBe(late)
})

test('remembers a wake-up that comes between the end of a wait and the next one', async () => {
  const wakeup = new Wakeup()
  const first = wakeup.wait()
  wakeup.wake()
  wakeup.wake()
  await first
  await wakeup.wait()
})

test.each(['wake', 'signal', 'time'])('leaves no timer and no listener when the %s ends a wait', async (by) => {
  vi.useFakeTimers()
  const wakeup = new Wakeup()
  const stop = new AbortController()
  const waiting = wakeup.wait({ signal: stop.signal, ms: 1000 })
  if (by === 'wake') wakeup.wake()
  else if (by === 'signal') stop.abort()
  else vi.advanceTimersByTime(1000)
  await waiting
  expect([vi.getTimerCount(), getEventListeners(stop.signal, 'abort')]).toEqual([0, []])
})
