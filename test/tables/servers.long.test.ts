/** The differential test of `tables` on PostgreSQL, MySQL and MariaDB. */
import { describe } from 'vitest'
import { serverMissing } from '../../src/testing/servers/index.ts'
import { because } from '../crash/disk.ts'
import { differentialOn } from './differential.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`a batch gives the same results as single statements${because(missing)}`, () => {
    differentialOn(engine, 5, 'test/tables/servers.long')
  })
})
