import * as fc from 'fast-check'
import { expect, test, vi } from 'vitest'
import { afterTest } from '../../test/support/apps.ts'
import { checkedId, createIdGenerator } from './ids.ts'

const isRising = (ids: readonly string[]): boolean => ids.every((id, at) => at === 0 || (ids[at - 1] as string) < id)

test.each(['with', 'without'])('ids sort in creation order even if the clock jumps, %s the global crypto object', async (having) => {
  afterTest(() => vi.unstubAllGlobals())
  if (having === 'without') vi.stubGlobal('crypto', undefined)
  const times = fc.array(fc.oneof(fc.integer({ min: -2, max: 40 }), fc.integer({ min: 0, max: 2 ** 44 })))
  await fc.assert(
    fc.property(times, (clock) => {
      const readings = [...clock]
      const next = createIdGenerator(() => readings.shift() as number)
      const ids = clock.map(() => checkedId(next()))
      return isRising(ids) && ids.every((id) => /^[0-9a-v]{36}$/.test(id))
    }),
  )
})

test('ids keep increasing while the clock does not advance, however many are created', () => {
  const next = createIdGenerator(() => 1_000)
  expect(isRising(Array.from({ length: 70_000 }, next))).toBe(true)
})

test('ids start with their creation time, so ids from different generators sort by time', async () => {
  // Import a separate instance of the module. Ids never decrease, and another test file in this process may have created ids
  // under a fake clock.
  const { newId } = (await import(`./ids.ts${'?own'}`)) as typeof import('./ids.ts')
  expect(isRising([31, 32, 1_024, 2 ** 40].map((ms) => createIdGenerator(() => ms)()))).toBe(true)
  const before = Date.now()
  const madeAt = Number.parseInt(newId().slice(0, 9), 32)
  expect(madeAt).toBeGreaterThanOrEqual(before)
  expect(madeAt).toBeLessThanOrEqual(Date.now())
})

test('each id has 120 fresh random bits, even within one millisecond', () => {
  const next = createIdGenerator(() => 1_000)
  const tails = Array.from({ length: 2_000 }, () => next().slice(12))
  expect(new Set(tails).size).toBe(tails.length)
  for (let place = 0; place < 24; place++) expect(new Set(tails.map((tail) => tail[place])).size).toBe(32)
})
