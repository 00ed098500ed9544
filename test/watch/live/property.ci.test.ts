import { expect, test } from 'vitest'
import { afterTest } from '../../support/apps.ts'
import { liveFaults } from './planted.ts'
import { startProperty, testLiveProperty } from './property.ts'

for (const engine of ['postgres', 'mariadb'] as const)
  testLiveProperty(engine, 1, 'test/watch/live/property.ci', ['case-insensitive keys', 'lists of uuids, enums and bytes'])

test.each(liveFaults)('a pinned seed has no violation, but detects %s', async (_, schema, seed, report, plant) => {
  const { violationAt } = await startProperty('sqlite', schema)
  expect(await violationAt(seed)).toBeNull()
  const fault = plant()
  afterTest(() => fault.mockRestore())
  expect(await violationAt(seed), 'Pin a seed that detects the fault.').toContain(report)
})
