import { int, mysqlTable, timestamp } from 'drizzle-orm/mysql-core'
import { expect, it, onTestFinished } from 'vitest'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { startSteps } from '../../../test/support/tables.ts'
import { serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { tableOf } from '../../entries/drizzle.ts'
import { mysql } from '../../entries/mysql.ts'

it.skipIf(serverMissing('mariadb') !== null)(
  "tableOf refuses a MySQL timestamp on a server that is not in UTC, unless Drizzle's sessions are",
  async () => {
    const server = await startMariadb({ args: ['--default-time-zone=+08:00'] })
    onTestFinished(() => server.stop())
    const handle = mysql('shop', { url: server.url, schema: 'create table post (id integer primary key, at timestamp null)' })
    const participant = await handle.connect()
    await participant.migrate()
    await participant.close()
    const post = mysqlTable('post', { id: int().primaryKey(), at: timestamp() })
    const options = { dataDir: temporaryFolder() }
    for (const declared of [tableOf(handle, post), tableOf(handle, post).key('id')])
      await expect(startSteps({ post: declared }, options)).rejects.toThrow(/timestamp 'at'.*sessionsInUtc/)
    const shop = await startSteps({ post: tableOf(handle, post, { sessionsInUtc: true }) }, options)
    expect(await shop.batch(({ post }) => post.insert({ id: 1, at: new Date() }))).toEqual([null])
  },
  120_000,
)
