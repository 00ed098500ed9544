/** Tests `createTestApp` for apps with partitions. By default, a test app runs one partition, which has all rows. */
import { expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accountIn, bank } from '../../../test/support/partitions/bank.ts'
import { createTestApp } from './test-app.ts'

const missing = serverMissing('postgres')
const [shared, other] = ['postgres://127.0.0.1:1/a', 'postgres://127.0.0.1:1/b']

it.skipIf(missing !== null).each([
  ['SQLite files', null, false],
  ['shared tables', shared, true],
  ['shards', [shared, other], true],
  ['shards that SQLite replaces', [shared, other], false],
])(`runs an app with %s on one database${missing === null ? '' : ` (${missing})`}`, async (_, where, isOnServer) => {
  const { app, database, transfer } = bank(where)
  const test = await createTestApp(app, isOnServer ? { servers: { postgres: await newDatabase('postgres') } } : { onSqlite: true })
  onTestFinished(() => test.stop())
  await test.submit(transfer, { account: accountIn(0, 2), to: accountIn(1, 2), amount: 5 })
  await test.advance(0)
  expect(await test.database(database).sql`select balance from account order by balance`).toEqual([{ balance: -5 }, { balance: 5 }])
})
