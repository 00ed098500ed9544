/** After a restart of the server, the session number in the marker of a prepared branch is that of a stranger. */
import mysql2 from 'mysql2/promise'
import { expect, it, onTestFinished } from 'vitest'
import { codeOf } from '../../home/harness.ts'
import { pause } from '../../std/backoff.ts'
import { serverMissing, startMariadb } from '../../testing/servers/index.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

it.skipIf(missing !== null)(
  `ends no session of a stranger for a branch that has outlived its own${missing === null ? '' : ` (skipped: ${missing})`}`,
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
    const strangers: mysql2.Connection[] = []
    const connect = async (): Promise<mysql2.Connection> => {
      const connection = (await mysql2.createConnection(server.url)).on('error', () => {})
      onTestFinished(() => connection.destroy())
      strangers.push(connection)
      return connection
    }
    while ((await connect()).threadId < id);
    const areUnharmed = () => Promise.all(strangers.map((stranger) => stranger.query('select 1')))

    const [one, other] = [await open(), await open()]
    for (let tries = 0; tries < 2; tries++) expect(await codeOf(one.settle('kept'))).toBe('sql-busy')
    await areUnharmed()

    // While a backup keeps one commit waiting, the server tells all others that it knows no such branch.
    const backup = await connect()
    await backup.query('flush tables with read lock')
    const committing = (async () => {
      while ((await codeOf(one.commitPrepared('kept'))) === 'sql-busy') await pause(50)
    })()
    await expect
      .poll(async () => (await backup.query(`select 1 from information_schema.processlist where info like 'xa commit%'`))[0])
      .toHaveLength(1)
    for (let tries = 0; tries < 4; tries++) {
      expect(await codeOf(other.commitPrepared('kept'))).toBe('sql-busy')
      await pause(300)
    }
    await backup.query('unlock tables')
    await committing
    await areUnharmed()
    expect(await other.marker('kept')).toBe('committed')
  },
)
