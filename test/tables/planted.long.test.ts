/** Plants faults (deliberate bugs) in the batching of table commands, and checks that the differential test detects each of them. */
import { expect, it } from 'vitest'
import { afterTest } from '../support/apps.ts'
import { startDifferential } from './differential.ts'
import { tableFaults } from './planted.ts'

const seedsMax = 100

it.each(tableFaults)('detects %s', async (_, schema, plant) => {
  const fault = plant()
  afterTest(() => fault.mockRestore())
  const { differenceAt } = await startDifferential('sqlite', schema)
  let seed = 1
  while (seed <= seedsMax && (await differenceAt(seed)) === null) seed++
  expect(seed).toBeLessThanOrEqual(seedsMax)
})
