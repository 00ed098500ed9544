import { getEventListeners } from 'node:events'
import { expect, it } from 'vitest'
import { deferred } from './deferred.ts'
import { aborted, late, unless, within } from './timeout.ts'

it('gives what comes in time, and after it what the caller says', async () => {
  const never = new Promise<number>(() => {})
  expect(await within(Promise.resolve(1), 1_000)).toBe(1)
  await expect(within(Promise.reject(new Error('early')), 1_000)).rejects.toThrow('early')
  expect(await within(never, 1)).toBe(late)
  expect(await within(never, 1, () => null)).toBeNull()
  const tooLate = (): never => {
    throw new Error('too late')
  }
  await expect(within(never, 1, tooLate)).rejects.toThrow('too late')
})

it('gives back what comes too late, and nothing else', async () => {
  const back = deferred<string>()
  const slow = deferred<string>()
  expect(await within(Promise.resolve('in time'), 10_000, undefined, back.resolve)).toBe('in time')
  expect(await within(slow.promise, 1, undefined, back.resolve)).toBe(late)
  slow.resolve('too late')
  expect(await back.promise).toBe('too late')
})

it('waits until a signal aborts, and leaves no listener on it', async () => {
  const stop = new AbortController()
  expect(await unless(Promise.resolve(1), stop.signal)).toBe(1)
  expect(getEventListeners(stop.signal, 'abort')).toEqual([])
  const waiting = unless(new Promise(() => {}), stop.signal)
  stop.abort()
  expect(await waiting).toBe(aborted)
  expect(await unless(Promise.reject(new Error('unheard')), stop.signal, () => 'first')).toBe('first')
})
