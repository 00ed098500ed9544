/** Fails over to a real PostgreSQL standby server that lags behind, and tests which nodes report the lost batches. */
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { listen } from '../std/diagnostics.ts'
import { serverMissing, startPostgres } from '../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { countingApp, migrateDatabase, nodes, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')
const longer = { timeout: 30_000 }

it.skipIf(missing !== null)(
  'the node that takes over reports the lost batches, and so does the old owner after their numbers are reused',
  { timeout: 120_000 },
  async () => {
    const primary = await startPostgres()
    onTestFinished(() => primary.stop())
    await migrateDatabase(primary.url)
    const named: unknown[] = []
    onTestFinished(listen('headrace:notice', ({ details }) => void (details?.['lostFrom'] !== undefined && named.push(details))))
    const begun = async (nodeName: string) => {
      const proxy = await TcpProxy.to(primary.port)
      onTestFinished(() => proxy.close())
      const { app, add } = await startApp(countingApp(`postgres://postgres@127.0.0.1:${proxy.port}/postgres`, { nodeName }))
      const order = async (times: number): Promise<void> => {
        for (let n = 0; n < times; n++) await app.submit(add, { id: 'one' })
      }
      return { app, way: proxy, order }
    }
    const [a, b] = [await begun('a'), await begun('b')]
    const owner = async (): Promise<string | undefined> => (await nodes(b.app)).find((each) => each.owner)?.name
    const queryNumber = async (url: string, sql: string): Promise<number> => {
      const client = new pg.Client(url)
      await client.connect()
      const { rows } = await client.query(sql)
      await client.end()
      return Number(rows[0].n)
    }
    const lastBatch = 'select batch as n from headrace.headrace_home'

    // A restart of the database server loses no batches, so nothing must be reported.
    await a.order(3)
    await primary.restart({ hard: true })
    await expect.poll(() => a.order(1).then(() => 'answered', String), longer).toBe('answered')

    const standby = await startPostgres({ follows: primary })
    onTestFinished(() => standby.stop())
    // Do not let `pg_promote` wait. A statement that waited for the promotion would block the WAL replay that must finish first.
    await queryNumber(standby.url, 'select pg_promote(false)::int as n')
    await expect.poll(() => queryNumber(standby.url, 'select pg_is_in_recovery()::int as n'), longer).toBe(0)
    const replicatedBatch = await queryNumber(standby.url, lastBatch)
    await a.order(5)
    const last = await queryNumber(primary.url, lastBatch)
    // After two more heartbeats, node 'b' is certain to have seen the last batch.
    const heartbeatCount = (): Promise<number> => queryNumber(primary.url, `select beat as n from headrace.headrace_node where name = 'b'`)
    const before = await heartbeatCount()
    await expect.poll(heartbeatCount, longer).toBeGreaterThan(before + 1)
    expect(named).toEqual([])

    await primary.kill()
    b.way.leadTo(standby.port)
    await expect.poll(owner, longer).toBe('b')
    await b.order(10)
    const lost = { database: 'counters', lostFrom: replicatedBatch + 1, lostTo: last }
    expect(named).toMatchObject([lost])

    a.way.leadTo(standby.port)
    await expect.poll(() => named, longer).toMatchObject([lost, lost])
    await a.order(1)
    expect(named).toHaveLength(2)
  },
)
