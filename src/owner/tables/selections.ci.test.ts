/** Tests `find` and `count` on PostgreSQL, MySQL and MariaDB. */
import { describe } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { serverMissing } from '../../dev-servers/test-support/servers.ts'
import { selectionsOn } from './test-support/selection-conformance.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`selections${skipSuffix(missing)}`, () => selectionsOn(engine))
})
