/** A failover of PostgreSQL as it is seen from a node: its address leads to the standby first, which is promoted later. */
import { expect, it, onTestFinished } from 'vitest'
import { postgres } from '../databases/postgres/database.ts'
import { serverMissing, startPostgres } from '../dev-servers/test-support/servers.ts'
import { TcpProxy } from '../testing/tcp-proxy.ts'
import { connected, countingApp, migrated, started } from './test-support/harness.ts'

const missing = serverMissing('postgres')

it.skipIf(missing !== null)('a standby that has not replayed all yet answers no query, and leaves nothing old in a cache', async () => {
  const primary = await startPostgres()
  onTestFinished(() => primary.stop())
  const standby = await startPostgres({ follows: primary })
  onTestFinished(() => standby.stop())
  const address = await TcpProxy.to(primary.port)
  onTestFinished(() => address.close())

  const url = await migrated(`postgres://postgres@127.0.0.1:${address.port}/postgres`)
  const { app, add, count } = await started(countingApp(url))
  const ask = (): Promise<number> => app.query(count, { id: 'one' })
  const order = async (times: number): Promise<void> => {
    for (let n = 0; n < times; n++) await app.submit(add, { id: 'one' })
  }
  const [there, here] = [await connected(primary.url), await connected(standby.url)]
  // It is killed below.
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
  expect(await ask()).toBe(5)

  await primary.kill()
  address.leadTo(standby.port)
  const heard = new Set<unknown>()
  const answer = async (): Promise<unknown> => {
    const said = await ask().catch(({ code }: { readonly code: unknown }) => code)
    heard.add(said)
    return said
  }
  const beside = await postgres('stock', { url: standby.url }).connect()
  onTestFinished(() => beside.close())
  await expect(beside.reader.sql`select 1`).rejects.toMatchObject({ code: 'engine-unavailable' })
  expect(await beside.check()).toContainEqual(expect.objectContaining({ name: 'writable', level: 'error' }))
  await expect.poll(() => ask().catch(String)).toMatch(/is a standby/)
  expect(await answer()).toBe('engine-unavailable')
  await here.query('select pg_wal_replay_resume()')
  await here.query('select pg_promote()')
  await expect.poll(answer).toBe(5)
  await order(1)
  expect(await ask()).toBe(6)
  expect([...heard].filter((said) => typeof said === 'number')).toEqual([5])
})
