/** Runs the scenarios of the differential test that detect the planted faults (deliberate bugs) in the batching of table commands. */
import { expect, it } from 'vitest'
import { afterTest } from '../support/apps.ts'
import { startDifferential } from './differential.ts'
import { tableFaults } from './planted.ts'

it.each(tableFaults)('a pinned scenario has no difference, but detects %s', async (_, schema, seed, plant) => {
  expect(await (await startDifferential('sqlite', schema)).differenceAt(seed)).toBeNull()
  const fault = plant()
  afterTest(() => fault.mockRestore())
  expect(await (await startDifferential('sqlite', schema)).differenceAt(seed), 'Pin a seed that detects the fault.').not.toBeNull()
})
