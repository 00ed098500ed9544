/**
 * Tests lock holders and waiters that run in separate processes and are killed or paused. The tests run on the engines
 * that processes can share: Redis, PostgreSQL and SQLite.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { postgresLocks } from './postgres/engine.ts'
import { postgresFenced, postgresFenceSql } from './postgres/fence.ts'
import { redisLocks } from './redis/engine.ts'
import { sqliteLocks } from './sqlite/engine.ts'
import { createLocks, type Locks } from './index.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { type Server, serverMissing, startPostgres, startRedis } from '../../../test/support/dev-servers/servers.ts'
import { LockWorker, type WorkerOptions } from '../../../test/support/lock/worker-process.ts'
import { withoutPolling } from '../../../test/support/lock/without-polling.ts'

const missing = serverMissing('redis') ?? serverMissing('postgres')
const ttlMs = 3_000

describe.skipIf(missing !== null)(`lock holders and waiters that are killed or paused${missing === null ? '' : ` (${missing})`}`, () => {
  let redis: Server
  let databaseUrl: string
  let pool: pg.Pool
  let admin: Redis
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-lock-'))
  beforeAll(async () => {
    ;[redis, databaseUrl] = await Promise.all([startRedis(), newDatabase('postgres')])
    pool = new pg.Pool({ connectionString: databaseUrl })
    admin = new Redis(redis.url)
    await pool.query(`${postgresFenceSql}; create table register (value bigint not null); insert into register values (0)`)
  })
  afterEach(() => LockWorker.endAll())
  afterAll(async () => {
    await pool.end()
    admin.disconnect()
    await redis.stop()
    rmSync(directory, { recursive: true })
  })

  /**
   * The engines under test. `listening` returns the number of clients that the engine considers to be listening for
   * notifications. An engine notices that a client has died only when it reads the end of that client's connection.
   */
  const engines = {
    redis: {
      options: () => ({ url: redis.url, timeoutMs: 20_000 }),
      open: () => redisLocks({ url: redis.url, timeoutMs: 20_000 }),
      listening: async () => ((await admin.pubsub('CHANNELS', '*')) as string[]).length,
    },
    postgres: {
      options: () => ({ url: databaseUrl, timeoutMs: 20_000 }),
      open: () => postgresLocks({ url: databaseUrl, timeoutMs: 20_000 }),
      listening: async () =>
        (
          await pool.query(
            "select from pg_locks where locktype = 'advisory' and granted and database = (select oid from pg_database where datname = current_database())",
          )
        ).rowCount ?? 0,
    },
    sqlite: {
      options: () => ({ file: join(directory, 'locks.sqlite'), timeoutMs: 20_000 }),
      open: () => sqliteLocks({ file: join(directory, 'locks.sqlite'), timeoutMs: 20_000 }),
      // The SQLite engine has no server that tracks listeners. The process that grants a lock contacts each waiter directly.
      listening: async () => 1,
    },
  }

  for (const engine of ['redis', 'postgres', 'sqlite'] as const) {
    const worker = (): Promise<LockWorker> =>
      LockWorker.start({ engine, options: engines[engine].options(), databaseUrl } satisfies WorkerOptions)
    const using = async (run: (locks: Locks) => Promise<void>): Promise<void> => {
      const locks = createLocks(engines[engine].open(), withoutPolling)
      try {
        await run(locks)
      } finally {
        await locks.close()
      }
    }

    it(`${engine}: a holder that is killed with -9 blocks the next waiter only until its lease expires`, () =>
      using(async (locks) => {
        const holder = await worker()
        const { token } = await holder.call({ do: 'acquire', key: 'killed', ttlMs }).reply
        const next = locks.acquire('killed')
        await expect.poll(() => locks.counts.waiting, { interval: 2 }).toBe(1)
        await holder.kill()
        const lease = await next
        expect(lease.token).toBeGreaterThan(token ?? Number.POSITIVE_INFINITY)
      }))

    it(`${engine}: waiters that are killed with -9 are skipped immediately`, () =>
      using(async (locks) => {
        const doomed = await worker()
        const held = await locks.acquire('skipped')
        // If the lock were granted to a dead waiter, that waiter's lease would block the key for an hour.
        const calls = Array.from({ length: 40 }, () => doomed.call({ do: 'acquire', key: 'skipped', ttlMs: 3_600_000 }))
        await expect
          .poll(async () => (await locks.list()).find((lock) => lock.key === 'skipped')?.waiting, { interval: 5 })
          .toBe(calls.length)
        const next = locks.acquire('skipped')
        await expect.poll(() => locks.counts.waiting, { interval: 2 }).toBe(1)
        await doomed.kill()
        await expect.poll(engines[engine].listening, { interval: 2 }).toBe(1)
        await held.release()
        await next
      }))

    it(`${engine}: a holder that was paused past its lease detects the loss, and its write is refused`, () =>
      using(async (locks) => {
        const holder = await worker()
        const { n, reply } = holder.call({ do: 'acquire', key: 'stopped', ttlMs })
        await reply
        expect(await holder.call({ do: 'write', lease: n, value: 1 }).reply).toMatchObject({ written: true })
        holder.stop()
        const lease = await locks.acquire('stopped')
        await postgresFenced(pool, lease, (client) => client.query('update register set value = 2'))
        holder.resume()
        expect(await holder.call({ do: 'write', lease: n, value: 3 }).reply).toMatchObject({ error: 'fenced' })
        expect(await holder.waitForLine((line) => line.n === n && line.lost === true)).toMatchObject({ held: false })
        expect((await pool.query('select value from register')).rows).toEqual([{ value: '2' }])
        expect(lease.held).toBe(true)
        await pool.query('truncate headrace_fence')
      }))
  }

  it('postgres: waiters are still served after the listening sessions are terminated', async () => {
    const locks = createLocks(postgresLocks({ url: databaseUrl }), withoutPolling)
    const others = createLocks(postgresLocks({ url: databaseUrl }), withoutPolling)
    const held = await others.acquire('cut')
    const waiting = [1, 2, 3].map(() => locks.using('cut', () => 1))
    await expect.poll(() => locks.counts.waiting, { interval: 2 }).toBe(3)
    await pool.query(
      "select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and query like 'listen headrace_lock%'",
    )
    await held.release()
    // The waiters repeat their requests only because the engine reports that notifications may have been lost.
    expect(await Promise.all(waiting)).toEqual([1, 1, 1])
    await Promise.all([locks.close(), others.close()])
  })

  it('postgres: locks survive a server crash, and waiters acquire them afterwards', async () => {
    const crashing = await startPostgres()
    const mine = createLocks(postgresLocks({ url: crashing.url }), { ttlMs: 60_000, waitMs: 60_000 })
    const theirs = createLocks(postgresLocks({ url: crashing.url }), { ttlMs: 60_000, waitMs: 60_000 })
    const lease = await mine.acquire('kept')
    const next = theirs.acquire('kept')
    await expect.poll(() => theirs.counts.waiting, { interval: 2 }).toBe(1)
    await crashing.restart({ hard: true })
    await expect.poll(() => theirs.tryAcquire('kept').catch(() => 'not yet'), { interval: 20 }).toBeNull()
    expect(lease.held).toBe(true)
    await expect
      .poll(
        () =>
          lease.extend().then(
            () => 'extended',
            () => 'not yet',
          ),
        { interval: 20 },
      )
      .toBe('extended')
    await lease.release()
    expect((await next).token).toBeGreaterThan(lease.token)
    await Promise.all([mine.close(), theirs.close()])
    await crashing.stop()
  })
})
