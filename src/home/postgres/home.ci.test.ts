import { describe, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { homeConformance } from '../../../test/support/home/conformance.ts'
import { newStore } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`home in PostgreSQL${skipSuffix(missing)}`, () => {
  // The tests run concurrently, because each test has its own database and spends most of its time waiting for the server.
  homeConformance({ describe, it: it.concurrent }, 'one PostgreSQL database', { databases: ['left'], create: () => newStore() })
})
