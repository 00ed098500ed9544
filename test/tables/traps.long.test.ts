/** The known traps of batching, on PostgreSQL, MySQL and MariaDB. */
import { describe } from 'vitest'
import { serverMissing } from '../../src/testing/servers/index.ts'
import { because } from '../crash/disk.ts'
import { trapsOn } from './traps.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`tables${because(missing)}`, () => trapsOn(engine))
})
