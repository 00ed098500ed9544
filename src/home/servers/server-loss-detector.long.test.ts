/** Tests the failover of a real PostgreSQL server to a lagging standby server, in an app whose home is a SQLite file. */
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { serverMissing, startPostgres } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'

const longer = { timeout: 30_000 }
const schema = 'create table if not exists step (n integer primary key, at_ms bigint not null)'

async function queryNumbers(url: string, sql: string): Promise<number[]> {
  const client = new pg.Client(url)
  await client.connect()
  const { rows } = await client.query(sql)
  await client.end()
  return rows.map(({ n }) => Number(n))
}

it.skipIf(serverMissing('postgres') !== null).each(['continues', 'is idle', 'is restarted'])(
  'reports the time range in which the lost commands were committed, when the app %s',
  { timeout: 120_000 },
  async (afterwards) => {
    const primary = await startPostgres()
    onTestFinished(() => primary.stop())
    const proxy = await TcpProxy.to(primary.port)
    onTestFinished(() => proxy.close())
    const databases = {
      file: sqlite('file', { schema }),
      server: postgres('server', { url: `postgres://postgres@127.0.0.1:${proxy.port}/postgres`, schema }),
    }
    const participant = await databases.server.connect()
    await participant.migrate()
    await participant.close()
    const step = command('step.take', {
      input: z.object({ n: z.int() }),
      key: () => 'all',
      databases,
      async run({ input: { n }, databases }) {
        for (const each of [databases.file, databases.server]) await each.insertMany('step', [{ n, at_ms: Date.now() }])
        return accept()
      },
    })
    const notices = collectEvents('headrace:notice')
    const named = () => notices.flatMap(({ details }) => (details?.['lostTo'] === undefined ? [] : [details]))
    const dataDir = temporaryFolder()
    const start = () => startForTest(defineApp({ name: 'steps', commands: [step], dataDir }))
    let app = await start()
    let steps = 0
    const take = async (times: number): Promise<void> => {
      for (let each = 0; each < times; each++) await app.submit(step, { n: ++steps })
    }
    const dropped = () =>
      expect.poll(() => queryNumbers(primary.url, 'select count(*) as n from headrace.headrace_branch'), longer).toEqual([0])

    // First check that a server restart is not reported as a loss of batches.
    await take(3)
    await primary.restart({ hard: true })
    await expect.poll(() => take(1).then(() => 'answered', String), longer).toBe('answered')
    await dropped()

    const standby = await startPostgres({ follows: primary })
    onTestFinished(() => standby.stop())
    await queryNumbers(standby.url, 'select pg_promote(false)::int as n')
    await expect.poll(() => queryNumbers(standby.url, 'select pg_is_in_recovery()::int as n'), longer).toEqual([0])
    const replicated = steps
    await take(5)
    if (afterwards !== 'is restarted') await dropped()
    const times = await queryNumbers(primary.url, `select at_ms as n from step where n >= ${replicated} order by step.n`)
    expect(named()).toEqual([])

    await primary.kill()
    if (afterwards === 'is restarted') await app.stop()
    proxy.leadTo(standby.port)
    if (afterwards === 'is restarted') app = await start()
    if (afterwards === 'continues') await expect.poll(() => take(1).then(() => 'answered', String), longer).toBe('answered')
    await expect.poll(named, longer).toMatchObject([{ database: 'server' }])
    const [after, until] = ['lostAfter', 'lostUntil'].map((name) => Date.parse(String(named()[0]?.[name]))) as [number, number]
    expect(times.map((at) => at > after && at <= until)).toEqual([false, true, true, true, true, true])
    await take(2)
    await app.stop()
    expect(named()).toHaveLength(1)
  },
)
