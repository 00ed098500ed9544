import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { deferred } from './deferred.ts'
import { aborted, timedOut, withAbort, withTimeout } from './timeout.ts'

it('gives what comes in time, and after it what the caller says', async () => {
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

it('gives back what comes too late, and nothing else', async () => {
  const back = deferred<string>()
  const slow = deferred<string>()
  expect(await withTimeout(Promise.resolve('in time'), 10_000, undefined, back.resolve)).toBe('in time')
  expect(await withTimeout(slow.promise, 1, undefined, back.resolve)).toBe(timedOut)
  slow.resolve('too late')
  expect(await back.promise).toBe('too late')
})

it('waits until a signal aborts, and leaves no listener on it', async () => {
  const stop = new AbortController()
  expect(await withAbort(Promise.resolve(1), stop.signal)).toBe(1)
  expect(getEventListeners(stop.signal, 'abort')).toEqual([])
  const waiting = withAbort(new Promise(() => {}), stop.signal)
  stop.abort()
  expect(await waiting).toBe(aborted)
  expect(await withAbort(Promise.reject(new Error('unheard')), stop.signal, () => 'first')).toBe('first')
})
