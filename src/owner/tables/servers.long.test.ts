/** Commands with `tables` on PostgreSQL, MySQL and MariaDB. */
import { describe } from 'vitest'
import { because } from '../../../test/crash/disk.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import { tablesOn } from './conformance.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`tables${because(missing)}`, { timeout: 60_000 }, () => {
    tablesOn(engine)
  })
})
