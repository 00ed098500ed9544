/**
 * Tests that a participant does not kill unrelated sessions. After a server restart or a failover, a session id that
 * the participant remembers can belong to another client.
 */
import { once } from 'node:events'
import { type AddressInfo, connect as connectTo, createServer } from 'node:net'
import { pipeline } from 'node:stream'
import mysql2 from 'mysql2/promise'
import { expect, it, onTestFinished } from 'vitest'
import { codeOf } from '../../../test/support/assertions.ts'
import { pause } from '../../std/async/backoff.ts'
import { mysqld, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

it.skipIf(missing !== null)(
  `does not kill an unrelated session when a prepared branch has outlived its own session${missing === null ? '' : ` (skipped: ${missing})`}`,
  async () => {
    const server = await startMariadb()
    onTestFinished(() => server.stop())
    const open = async () => {
      const participant = await mysql('wallet', { url: server.url, connectTimeoutMs: 20_000, statementTimeoutMs: 60_000 }).connect()
      onTestFinished(() => participant.close())
      return participant
    }
    const before = await open()
    await before.migrate()
    const branch = await before.begin({ gid: 'kept', statementTimeoutMs: 20_000 })
    const [{ id } = { id: 0 }] = await branch.database.sql<{ id: number }>`select connection_id() as id`
    await branch.prepare()
    await before.close()
    await server.restart({ hard: true })
    const otherSessions: mysql2.Connection[] = []
    const connect = async (): Promise<mysql2.Connection> => {
      const connection = (await mysql2.createConnection(server.url)).on('error', () => {})
      onTestFinished(() => connection.destroy())
      otherSessions.push(connection)
      return connection
    }
    while ((await connect()).threadId < id);
    const areUnharmed = () => Promise.all(otherSessions.map((session) => session.query('select 1')))

    const [one, other] = [await open(), await open()]
    for (let attempts = 0; attempts < 2; attempts++) expect(await codeOf(one.settle('kept'))).toBe('sql-busy')
    await areUnharmed()

    // While a backup's global read lock blocks one XA COMMIT, MariaDB reports the branch as unknown to all other sessions.
    const backup = await connect()
    await backup.query('flush tables with read lock')
    const committing = (async () => {
      while ((await codeOf(one.commitPrepared('kept'))) === 'sql-busy') await pause(50)
    })()
    await expect
      .poll(async () => (await backup.query(`select 1 from information_schema.processlist where info like 'xa commit%'`))[0])
      .toHaveLength(1)
    // MySQL instead blocks each further commit attempt for ten seconds, so the test makes only one attempt there.
    for (let attempts = 0; attempts < (mysqld() === null ? 4 : 1); attempts++) {
      expect(await codeOf(other.commitPrepared('kept'))).toBe('sql-busy')
      await pause(300)
    }
    await backup.query('unlock tables')
    await committing
    await areUnharmed()
    expect(await other.marker('kept')).toBe('committed')
  },
)

it.skipIf(missing !== null)("does not kill an unrelated statement after the server's address has moved to another server", async () => {
  const [old, next] = await Promise.all([startMariadb(), startMariadb()])
  onTestFinished(async () => void (await Promise.all([old.stop(), next.stop()])))
  // This proxy acts like a DNS name: after the target changes, open connections stay on the old server.
  let { port } = old
  const address = createServer((client) => pipeline(client, connectTo(port, '127.0.0.1'), client, () => {})).listen(0, '127.0.0.1')
  onTestFinished(() => void address.close())
  await once(address, 'listening')
  for (let n = 0; n < 10; n++) await (await mysql2.createConnection(old.url)).end()
  const url = Object.assign(new URL(old.url), { port: (address.address() as AddressInfo).port }).href
  const participant = await mysql('wallet', { url, connectTimeoutMs: 20_000 }).connect()
  onTestFinished(() => participant.close())
  const branch = await participant.begin({ gid: 'slow', statementTimeoutMs: 60_000 })
  const [{ id } = { id: 0 }] = await branch.database.sql<{ id: number }>`select connection_id() as id`
  const slow = codeOf(branch.database.sql`select sleep(60)`)

  const holder = await mysql2.createConnection(next.url)
  await holder.query("do get_lock('held', 0)")
  let session = await mysql2.createConnection(next.url)
  while (session.threadId < id) {
    await session.end()
    session = await mysql2.createConnection(next.url)
  }
  expect(session.threadId).toBe(id)
  const its = session.query("select get_lock('held', 60) as got")
  await expect
    .poll(async () => (await holder.query("select 1 from information_schema.processlist where state = 'User lock'"))[0])
    .toHaveLength(1)
  port = next.port
  await Promise.all([branch.abort(), slow])
  await holder.end()
  expect((await its)[0]).toEqual([{ got: 1 }])
  await session.end()
})
