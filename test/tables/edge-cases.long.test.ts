/** Tests the known edge cases of batching table commands on PostgreSQL, MySQL and MariaDB. */
import { describe } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { describeEdgeCases } from './edge-cases.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`tables${skipSuffix(missing)}`, () => describeEdgeCases(engine))
})
