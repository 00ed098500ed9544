import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { aborted, timedOut, withAbort, withTimeout } from './timeout.ts'

it("withTimeout returns a result that arrives in time, and otherwise timedOut or the caller's fallback", async () => {
  const never = new Promise<number>(() => {})
  expect(await withTimeout(Promise.resolve(1), 1_000)).toBe(1)
  await expect(withTimeout(Promise.reject(new Error('early')), 1_000)).rejects.toThrow('early')
  expect(await withTimeout(never, 1)).toBe(timedOut)
  expect(await withTimeout(never, 1, () => null)).toBeNull()
  const tooLate = (): never => {
    throw new Error('too late')
  }
  await expect(withTimeout(never, 1, tooLate)).rejects.toThrow('too late')
})

it('withTimeout releases a result only if it arrives after the timeout', async () => {
  const back = Promise.withResolvers<string>()
  const slow = Promise.withResolvers<string>()
  expect(await withTimeout(Promise.resolve('in time'), 10_000, undefined, back.resolve)).toBe('in time')
  expect(await withTimeout(slow.promise, 1, undefined, back.resolve)).toBe(timedOut)
  slow.resolve('too late')
  expect(await back.promise).toBe('too late')
})

it('withAbort waits until the promise settles or the signal aborts, and removes its listener from the signal', async () => {
  const stop = new AbortController()
  expect(await withAbort(Promise.resolve(1), stop.signal)).toBe(1)
  expect(getEventListeners(stop.signal, 'abort')).toEqual([])
  const waiting = withAbort(new Promise(() => {}), stop.signal)
  stop.abort()
  expect(await waiting).toBe(aborted)
  expect(await withAbort(Promise.reject(new Error('unheard')), stop.signal, () => 'first')).toBe('first')
})
