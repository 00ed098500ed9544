import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { Link, Readiness } from '../../link/contract.ts'
import { OwnerReadiness } from './owner-readiness.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const ready: Readiness = { state: 'ready', reason: null }

/** Sets up a readiness check for an owner in another process. The owner responds once, and then hangs until `back` is resolved. */
async function hanging(timeoutMs: number) {
  let disk = Promise.resolve()
  const link = { operations: { readiness: () => disk.then(() => ready) } } as Link
  const readiness = new OwnerReadiness(link, true, timeoutMs)
  await readiness.check()
  const back = Promise.withResolvers<void>()
  disk = back.promise
  /**
   * Starts a readiness check and advances the clock by `ms`. Returns the check's result, its error message, or
   * 'nothing' if the check is still pending.
   */
  const check = async (ms: number): Promise<unknown> => {
    let result: unknown = 'nothing'
    readiness.check().then(
      (state) => (result = state),
      ({ message }: Error) => (result = message),
    )
    await vi.advanceTimersByTimeAsync(ms)
    return result
  }
  return { readiness, back, check }
}

test('the last response of a hanging owner is reused for two seconds, and each check returns quickly', async () => {
  const { readiness, check } = await hanging(1_000)
  for (let time = 0; time < 4; time++) expect(await check(520)).toEqual(ready)
  expect(readiness.wasReady).toBe(true)
})

test('a check fails immediately after the owner has hung for three seconds, and succeeds once it recovers', async () => {
  const { readiness, back, check } = await hanging(1_000)
  await vi.advanceTimersByTimeAsync(3_000)
  expect(await check(0)).toContain('The owner does not respond')
  expect(readiness.wasReady).toBe(false)
  back.resolve()
  await vi.advanceTimersByTimeAsync(0)
  expect(await check(0)).toEqual(ready)
  readiness.close()
  expect(vi.getTimerCount()).toBe(0)
})

test('a longer statusTimeoutMs tolerates an unresponsive owner for longer', async () => {
  const { check } = await hanging(10_000)
  await vi.advanceTimersByTimeAsync(8_000)
  expect(await check(520)).toEqual(ready)
  await vi.advanceTimersByTimeAsync(2_500)
  expect(await check(0)).toContain('The owner does not respond')
})
