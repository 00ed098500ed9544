/** Checks on PostgreSQL, MySQL and MariaDB that batched table commands have the same results as single statements. */
import { describe } from 'vitest'
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { differentialOn } from './differential.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`a batch has the same results as single statements${skipSuffix(missing)}`, () => {
    differentialOn(engine, 3, 'test/tables/servers.long')
  })
})
