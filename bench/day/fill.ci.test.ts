import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { postgres } from '../../src/databases/postgres/database.ts'
import { newFolder } from '../../test/support/home/sqlite/homes.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { skipSuffix } from '../../test/crash/disk.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { repeatCount } from '../../test/support/tiers.ts'
import { defineShop, postgresSchema } from '../embedded/shop.ts'
import { closing, fill, homeAt, orderOf, type Place } from './fill.ts'

async function newShop(engine: 'sqlite' | 'postgres'): Promise<Place> {
  const place = { dataDir: newFolder(), url: engine === 'postgres' ? await newDatabase('postgres') : undefined }
  if (place.url !== undefined) {
    const participant = await postgres('shop', { url: place.url, schema: postgresSchema }).connect()
    await closing(participant.migrate(), () => participant.close())
  }
  const { app, fill: stock } = defineShop(place)
  await app.start()
  await closing(app.submit(stock, {}), () => app.stop())
  return place
}

/**
 * Submits orders with these ids. Returns the results that the callers receive, and the outcomes that home then stores,
 * without their timestamps.
 */
async function ordered(place: Place, ids: readonly string[]) {
  const { app, buy } = defineShop(place)
  await app.start()
  const results = await closing(Promise.all(ids.map((id, number) => app.submit(buy, orderOf(number), { id }))), () => app.stop())
  const home = await homeAt(place)
  const [found, { outcomes }] = [await home.outcomes(ids.map((id) => `order.buy/default/${id}`)), await home.counts()]
  await home.close()
  return { answers: results, outcomes, stored: new Map([...found].map(([id, { at: _, ...outcome }]) => [id, outcome])) }
}

describe.for(['sqlite', 'postgres'] as const)('a home in %s', (engine) => {
  const missing = engine === 'postgres' ? serverMissing('postgres') : null

  test.skipIf(missing !== null)(`has the same outcomes after fill() as after real orders${skipSuffix(missing)}`, async () => {
    const [written, filled] = [await newShop(engine), await newShop(engine)]
    let runs = 0
    const ids = fc.uniqueArray(fc.stringMatching(/^[!-~]{1,100}$/), { minLength: 1, maxLength: 100, size: 'max' })
    const property = fc.asyncProperty(ids, fc.integer({ min: 1, max: 70 }), async (baseIds, perBatch) => {
      runs += 1
      const fresh = baseIds.map((id) => `${runs}-${id}`)
      const expected = await ordered(written, fresh)
      const home = await homeAt(filled)
      // Read the first position from the stored outcomes, because the resent orders of earlier runs have also consumed positions.
      const after = Math.min(...[...expected.stored.values()].map(({ position }) => position)) - 1
      await closing(
        fill(home, after, fresh.length, perBatch, (number) => fresh[number] as string),
        () => home.close(),
      )
      expect(expected.stored.size).toBe(fresh.length)
      // The filled home must recognise these orders as duplicates. If it applied them again, they would get different positions.
      expect(await ordered(filled, fresh)).toEqual(expected)
    })
    await fc.assert(property, { seed: 32, numRuns: repeatCount({ some: 2, all: 4 }), endOnFailure: true })
  })
})
