import { expect, onTestFinished, test, vi } from 'vitest'
import type { HeadraceError } from '../std/errors/errors.ts'
import { Authenticator } from './authenticator.ts'

/** Five callers arrive at once. Two checks may run, and two callers may wait. The first checks take `checkMs`. */
async function resultsAfter(checkMs: number): Promise<{ readonly begunAtOnce: number; readonly results: string[] }> {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
  const gate = Promise.withResolvers<void>()
  let begun = 0
  const identify = async ({ tenant = '' }: Record<string, string>) => {
    begun += 1
    await gate.promise
    return { tenant, caller: '' }
  }
  const authenticator = new Authenticator(identify, { queriesMax: 2, inFlightMax: 2, waitingRoomMsMax: 5_000 })
  const results = [...'abcde'].map((tenant) =>
    authenticator.authenticate({ tenant }).then(
      (sender) => sender.tenant,
      (error: HeadraceError) => error.code,
    ),
  )
  await new Promise(setImmediate)
  const begunAtOnce = begun
  vi.advanceTimersByTime(checkMs)
  gate.resolve()
  return { begunAtOnce, results: await Promise.all(results) }
}

test('callers beyond queriesMax wait for their check, up to inFlightMax', async () => {
  expect(await resultsAfter(4_999)).toEqual({ begunAtOnce: 2, results: ['a', 'b', 'c', 'd', 'overloaded'] })
})

test('a caller that has waited for waitingRoomMsMax is refused, although no check has ended', async () => {
  expect((await resultsAfter(5_000)).results).toEqual(['a', 'b', 'overloaded', 'overloaded', 'overloaded'])
})
