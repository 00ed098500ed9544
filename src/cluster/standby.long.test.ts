/**
 * Tests a PostgreSQL failover from a node's point of view. The database address first points to the standby server,
 * which is promoted only later.
 */
import { expect, it, onTestFinished } from 'vitest'
import { postgres } from '../databases/postgres/database.ts'
import { serverMissing, startPostgres } from '../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { connectClient, countingApp, migrateDatabase, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')

it.skipIf(missing !== null)(
  'a PostgreSQL standby that has not finished its replay serves no query, and leaves no stale cached result',
  async () => {
    const primary = await startPostgres()
    onTestFinished(() => primary.stop())
    const standby = await startPostgres({ follows: primary })
    onTestFinished(() => standby.stop())
    const address = await TcpProxy.to(primary.port)
    onTestFinished(() => address.close())

    const url = await migrateDatabase(`postgres://postgres@127.0.0.1:${address.port}/postgres`)
    const { app, add, count } = await startApp(countingApp(url))
    const queryCount = (): Promise<number> => app.query(count, { id: 'one' })
    const order = async (times: number): Promise<void> => {
      for (let n = 0; n < times; n++) await app.submit(add, { id: 'one' })
    }
    const [there, here] = [await connectClient(primary.url), await connectClient(standby.url)]
    // Ignore connection errors, because the test kills the primary server later.
    there.on('error', () => {})
    const reached = async (which: 'replay' | 'receive'): Promise<void> => {
      const { rows } = await there.query('select pg_current_wal_lsn() as place')
      const sql = `select pg_last_wal_${which}_lsn() >= $1::pg_lsn as there`
      await expect.poll(async () => (await here.query(sql, [rows[0].place])).rows[0].there).toBe(true)
    }

    await order(3)
    await reached('replay')
    await here.query('select pg_wal_replay_pause()')
    await expect.poll(async () => (await here.query('select pg_get_wal_replay_pause_state() as state')).rows[0].state).toBe('paused')
    await order(2)
    await reached('receive')
    expect(await queryCount()).toBe(5)

    await primary.kill()
    address.leadTo(standby.port)
    const results = new Set<unknown>()
    const recordResult = async (): Promise<unknown> => {
      const result = await queryCount().catch(({ code }: { readonly code: unknown }) => code)
      results.add(result)
      return result
    }
    const participant = await postgres('stock', { url: standby.url }).connect()
    onTestFinished(() => participant.close())
    await expect(participant.reader.sql`select 1`).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(await participant.check()).toContainEqual(expect.objectContaining({ name: 'writable', level: 'error' }))
    await expect.poll(() => queryCount().catch(String)).toMatch(/is a standby/)
    expect(await recordResult()).toBe('engine-unavailable')
    await here.query('select pg_wal_replay_resume()')
    await here.query('select pg_promote()')
    await expect.poll(recordResult).toBe(5)
    await order(1)
    expect(await queryCount()).toBe(6)
    expect([...results].filter((result) => typeof result === 'number')).toEqual([5])
  },
)
