/** Checks on PostgreSQL, MySQL and MariaDB that batched table commands have the same results as single statements. */
import { createConnection } from 'mysql2/promise'
import { describe } from 'vitest'
import { serverMissing, startMariadb } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest } from '../support/apps.ts'
import { differentialOn } from './differential.ts'

const file = 'test/tables/servers.long'

/** Returns the URL of a database on a new server. On MariaDB, only a whole server has a time zone. */
async function inShanghai(): Promise<string> {
  const server = await startMariadb({ args: ['--default-time-zone=+08:00'] })
  afterTest(() => server.stop())
  const admin = await createConnection(server.url)
  await admin.query('create database shanghai')
  await admin.end()
  return new URL('shanghai', server.url).href
}

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`a batch has the same results as single statements${skipSuffix(missing)}`, () => {
    differentialOn(engine, 3, file, { listSeeds: 6, ...(engine === 'mariadb' && { createInZone: inShanghai }) })
  })
})
