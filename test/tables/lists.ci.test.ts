/**
 * Runs the scenarios that detect the planted faults in conditions, orders and counts, and one schema of lists on each
 * database server. servers.long.test.ts runs all schemas.
 */
import { describe } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { differentialOn } from './differential.ts'
import { describeFaults, listFaults } from './planted.ts'

describeFaults(listFaults)

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`find and count have the same results as plain SQL${skipSuffix(missing)}`, () => {
    differentialOn(engine, 2, 'test/tables/lists.ci', { names: [engine === 'postgres' ? 'lists of times' : 'lists of text'] })
  })
})
