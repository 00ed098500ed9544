import { getEventListeners } from 'node:events'
import { afterEach, expect, test, vi } from 'vitest'
import { Wakeup } from './wakeup.ts'

afterEach(() => vi.useRealTimers())

/**
 * Resolves with true if `wait` resolves without any further event, and with false if it is still pending after one turn
 * of the event loop.
 */
const endsAtOnce = (wait: Promise<unknown>): Promise<boolean> =>
  new Promise((resolve, reject) => {
    wait.then(() => resolve(true), reject)
    setImmediate(resolve, false)
  })

test('remembers a single wake-up when wake() is called while no caller is waiting', async () => {
  const wakeup = new Wakeup()
  wakeup.wake()
  wakeup.wake()
  expect(await endsAtOnce(wakeup.wait())).toBe(true)
  expect(await endsAtOnce(wakeup.wait())).toBe(false)
})

test('remembers a wake-up that arrives between the end of one wait and the start of the next', async () => {
  const wakeup = new Wakeup()
  const first = wakeup.wait()
  wakeup.wake()
  wakeup.wake()
  expect(await endsAtOnce(first)).toBe(true)
  expect(await endsAtOnce(wakeup.wait())).toBe(true)
})

test.each(['wake', 'signal', 'time'])('removes its timer and its abort listener when a wait ends by %s', async (by) => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  const wakeup = new Wakeup()
  const stop = new AbortController()
  const waiting = wakeup.wait({ signal: stop.signal, ms: 1000 })
  if (by === 'wake') wakeup.wake()
  else if (by === 'signal') stop.abort()
  else vi.advanceTimersByTime(1000)
  expect(await endsAtOnce(waiting)).toBe(true)
  expect([vi.getTimerCount(), getEventListeners(stop.signal, 'abort')]).toEqual([0, []])
})
