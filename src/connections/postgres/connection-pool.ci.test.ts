import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { createLocks } from '../../components/lock/index.ts'
import { postgresLocks } from '../../components/lock/postgres/engine.ts'
import { postgresFenced } from '../../components/lock/postgres/fence.ts'
import { postgresQueue } from '../../components/queue/postgres/engine.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { ConnectionPool } from './connection-pool.ts'

const missing = serverMissing('postgres')

/** A pair of functions: `run` makes a call that opens a connection, and `close` cleans up afterwards. */
type Call = readonly [run: () => Promise<unknown>, close: () => Promise<unknown>]

const calls: Readonly<Record<string, (url: string) => Call | Promise<Call>>> = {
  'a queue': (url) => {
    const engine = postgresQueue({ url, setUp: false })
    return [() => engine.topics(), () => engine.close()]
  },
  'a fenced write': (url) => {
    const pool = new pg.Pool({ connectionString: url })
    pool.on('error', () => {})
    return [() => postgresFenced(pool, { tokens: new Map([['k', 1]]) }, async () => {}), () => pool.end()]
  },
  'a lock on a pool of the app': async (url) => {
    const pool = new pg.Pool({ connectionString: url })
    pool.on('error', () => {})
    const locks = createLocks(postgresLocks({ pool, timeoutMs: 20_000 }))
    await (await locks.tryAcquire('k'))?.release()
    // Occupy the pool's idle connection, so that the session that listens for notifications must open a new connection.
    const busy = await pool.connect()
    busy.on('error', () => {})
    return [
      () => locks.acquire('k', { waitMs: 100 }),
      async () => {
        busy.release(true)
        await locks.close()
        await pool.end()
      },
    ]
  },
  'a database': async (url) => {
    const participant = await postgres('main', { url }).connect()
    return [() => participant.prepared('p'), () => participant.close()]
  },
}

describe.skipIf(missing !== null)(
  `a session that PostgreSQL terminates right after it starts${missing === null ? '' : ` (${missing})`}`,
  () => {
    it.each(Object.keys(calls))('does not crash the process when it was opened for %s', async (name) => {
      const url = await newDatabase('postgres')
      const address = new URL(url)
      const proxy = await TcpProxy.to(Number(address.port))
      address.port = String(proxy.port)
      const admin = new pg.Client(url)
      await admin.connect()
      const [run, close] = await (calls[name] as (url: string) => Call | Promise<Call>)(address.href)
      const unhandled: unknown[] = []
      const onUnhandled = (error: unknown): unknown => unhandled.push(error)
      process.on('uncaughtException', onUnhandled)
      const others = `from pg_stat_activity where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()`
      const sessions = async (): Promise<number[]> => (await admin.query(`select pid ${others}`)).rows.map(({ pid }) => pid)
      try {
        const before = await sessions()
        proxy.hold('down')
        const running = run().catch(() => null)
        await expect.poll(async () => (await sessions()).some((pid) => !before.includes(pid))).toBe(true)
        await admin.query(`select pg_terminate_backend(pid) ${others}`)
        await expect.poll(sessions).toEqual([])
        // The message that the session is ready and the termination error reach the client together.
        proxy.heal()
        await running
        expect(unhandled).toEqual([])
      } finally {
        process.off('uncaughtException', onUnhandled)
        await Promise.all([close(), admin.end()])
        await proxy.close()
      }
    })
  },
)

it.skipIf(missing !== null)(
  `after markSuspect(), a pool reuses no old connection, and closes only those still waiting for a response${missing === null ? '' : ` (${missing})`}`,
  async () => {
    const url = new URL(await newDatabase('postgres'))
    const proxy = await TcpProxy.to(Number(url.port))
    url.port = String(proxy.port)
    const users = new pg.Pool({ connectionString: url.href })
    const pool = ConnectionPool.wrap(users, { name: 'test', connectTimeoutMs: 20_000, statementsMax: 0 })
    onTestFinished(async () => {
      await pool.destroy()
      await users.end()
      await proxy.close()
    })
    const [waiting, resting, idle] = [await pool.acquire(), await pool.acquire(), await pool.acquire()]
    idle.release()
    proxy.forget()
    const pending = waiting.script('select 1', 'call', 60_000)
    const leave = pool.markSuspect()
    const fresh = await pool.acquire()
    expect(await fresh.script('select 1', 'call', 60_000)).toHaveLength(1)
    leave()
    await expect(pending).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(resting.lost).toBeNull()
  },
)
