/** Tests the inbox and the outbox on MariaDB. The tests for the other databases are in the folders of their queue engines. */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, it } from 'vitest'
import { temporaryFolder } from '../../../../test/support/apps.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { mysql } from '../../../databases/mysql/database.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { type Coordinator, createCoordinator } from '../../transaction/index.ts'
import { inboxSchema, outboxSchema } from '../index.ts'
import { inboxConformance } from '../../../../test/support/queue/inbox-conformance.ts'
import { sqliteQueue } from '../sqlite/engine.ts'

const missing = serverMissing('mariadb')

describe.skipIf(missing !== null)(`inbox and outbox on MariaDB${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let coordinator: Coordinator
  beforeAll(async () => {
    url = await newDatabase('mariadb')
    const ledger = 'create table ledger (id varchar(160) primary key, n integer not null)'
    const participant = await mysql('data', { url, schema: `${ledger}; ${inboxSchema.mysql} ${outboxSchema.mysql}` }).connect()
    await participant.migrate()
    await participant.close()
    coordinator = await createCoordinator({ deployment: 'inboxmaria', databases: [mysql('data', { url })] })
  })
  afterAll(() => coordinator.close())

  inboxConformance({ describe, it }, 'mysql', {
    engine: 'mysql',
    concurrent: true,
    transact: () => {
      const data = mysql('data', { url })
      return (run) => coordinator.transaction({ databases: { data } }, ({ databases }) => run(databases.data))
    },
    queue: async () => sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }),
  })
})
