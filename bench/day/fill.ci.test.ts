import { writeFileSync } from 'node:fs'
import path from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import * as fc from 'fast-check'
import { describe, expect, test } from 'vitest'
import { postgres } from '../../src/databases/postgres/database.ts'
import { newFolder } from '../../test/support/home/sqlite/homes.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { skipSuffix } from '../../test/crash/disk.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { repeatCount } from '../../test/support/tiers.ts'
import { defineShop, type ShopSettings } from '../shop/shop.ts'
import { orderOf, shop } from '../shop/workload.ts'
import { fill, withHome } from './fill.ts'

async function newShop(engine: 'sqlite' | 'postgres'): Promise<ShopSettings> {
  const BENCH_DATA = newFolder()
  if (engine === 'sqlite') {
    const file = path.join(BENCH_DATA, 'shop.sqlite')
    writeFileSync(file, '', { mode: 0o600 })
    const database = new DatabaseSync(file)
    database.exec(shop.setupSql)
    database.close()
    return { BENCH_DATA }
  }
  const url = await newDatabase('postgres')
  const connection = await postgres('shop', { url, schema: shop.setupSql }).connect()
  await connection.migrate().finally(() => connection.close())
  return { BENCH_DATA, BENCH_URL: url }
}

/**
 * Submits orders with these ids. Returns the results that the callers receive, and the outcomes that home then stores,
 * without their timestamps.
 */
async function ordered(place: ShopSettings, ids: readonly string[]) {
  const { app, buy } = defineShop(place)
  await app.start()
  const results = await Promise.all(ids.map((id, number) => app.submit(buy, orderOf(number), { id }))).finally(() => app.stop())
  const scopedIds = ids.map((id) => `order.buy/default/${id}`)
  const [found, { outcomes }] = await withHome(place, async (home) => [await home.outcomes(scopedIds), await home.counts()] as const)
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
      // Read the first position from the stored outcomes, because the resent orders of earlier runs have also consumed positions.
      const after = Math.min(...[...expected.stored.values()].map(({ position }) => position)) - 1
      await withHome(filled, (home) => fill(home, after, fresh.length, perBatch, (number) => fresh[number] as string))
      expect(expected.stored.size).toBe(fresh.length)
      // The filled home must recognise these orders as duplicates. If it applied them again, they would get different positions.
      expect(await ordered(filled, fresh)).toEqual(expected)
    })
    await fc.assert(property, { seed: 32, numRuns: repeatCount({ some: 2, all: 4 }), endOnFailure: true })
  })
})
