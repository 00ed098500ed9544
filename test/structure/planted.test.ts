/**
 * Checks that each planted fault (a deliberate bug that tests must detect) still applies to the code. CI does not
 * plant these faults, so it would not notice an outdated fault otherwise.
 */
import { expect, test } from 'vitest'
import { crashFaults } from '../crash/planted.ts'
import { pinnedSeeds, simulationFaults } from '../simulation/planted.ts'
import { type Edit, editedFiles } from '../support/planted-build.ts'
import { watchFaults } from '../watch/planted.ts'

test.each<[string, readonly Edit[]]>([...Object.entries(crashFaults), ...Object.entries(simulationFaults), ...Object.entries(watchFaults)])(
  'the planted fault %j applies to the build',
  (_, edits) => {
    expect(editedFiles(edits).size).toBeGreaterThan(0)
  },
)

test('each planted fault of the simulation has a pinned seed (npm run simulate -- planted)', () => {
  expect(Object.keys(pinnedSeeds)).toEqual(Object.keys(simulationFaults))
})
