import { execFileSync } from 'node:child_process'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { repeatCount } from '../../../../test/support/tiers.ts'
import pg from 'pg'
import type { LockEngine } from '../contract.ts'
import { lockConformance } from '../../../../test/support/lock/lock-conformance.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { programPath } from '../../../tools/dev-servers/binaries.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { blockEventLoop } from '../../../../test/support/process-pause.ts'
import { createLocks } from '../locks.ts'
import { postgresLocks } from './engine.ts'
import { lockStatements } from './sql.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`locks on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let admin: pg.Pool
  beforeAll(async () => {
    url = await newDatabase('postgres')
    admin = new pg.Pool({ connectionString: url })
  })
  afterAll(() => admin.end())

  // Simulate a crash. Closing the engine cuts its connections without releasing any lock, so once the session has ended, the
  // server sees the same state as after `kill -9`.
  const crash = async (engine: LockEngine): Promise<void> => {
    await engine.close()
    const name = `headrace-lock:${engine.client.slice(engine.client.lastIndexOf(':') + 1)}`
    const sessions = async (): Promise<number | null> =>
      (await admin.query('select from pg_stat_activity where application_name = $1', [name])).rowCount
    await expect.poll(sessions, { interval: 2 }).toBe(0)
  }
  lockConformance({ describe, it }, 'postgres', { open: async (options) => postgresLocks({ url, timeoutMs: 20_000, ...options }), crash })

  it('serves simultaneous callers in call order', async () => {
    const locks = createLocks(postgresLocks({ url, timeoutMs: 20_000 }), { waitMs: 120_000 })
    await (await locks.acquire('order')).release()
    const callers = Array.from({ length: 40 }, (_, caller) => caller)
    const served: number[] = []
    await Promise.all(callers.map((caller) => locks.using('order', () => served.push(caller))))
    expect(served).toEqual(callers)
    await locks.close()
  })

  it('extends and releases several holders of one key concurrently without a deadlock', async () => {
    const engine = postgresLocks({ url, timeoutMs: 20_000 })
    const tokens = new Map<string, number>()
    for (const id of ['a', 'b', 'c']) {
      const result = await engine.acquire({ key: 'three', id, permits: 1, limit: 3, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 })
      if (result.state === 'granted') tokens.set(id, result.token)
    }
    // Lock the row of the middle holder, so that the batch of extensions and the batch of releases both block halfway.
    const gate = await admin.connect()
    await gate.query("begin; select from headrace_lock_holder where key = 'three' and id = 'b' for update")
    const calls = Promise.allSettled([
      ...['a', 'b', 'c'].map((id) => engine.extend('three', id, tokens.get(id) ?? 0, 60_000)),
      ...['c', 'b', 'a'].map((id) => engine.release('three', id)),
    ])
    const blocked = "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    await expect.poll(async () => (await admin.query(blocked)).rowCount, { interval: 5 }).toBe(2)
    await gate.query('commit')
    gate.release()
    expect((await calls).filter(({ status }) => status === 'rejected')).toEqual([])
    await engine.close()
  })

  it('prunes the rows that dead clients left for a key that is no longer requested', async () => {
    const locks = createLocks(postgresLocks({ url, timeoutMs: 20_000 }))
    await locks.acquire('left:held', { ttlMs: 60_000 })
    await admin.query(`
      insert into headrace_lock (key, capacity) values ('left:dead', 1);
      insert into headrace_lock_holder values ('left:dead', 'a', 1, 1, 1, now() - interval '2 days');
      insert into headrace_lock_waiter (key, id, client, permits, ttl_ms, deadline) values ('left:dead', 'b', 1, 1, 50, now() - interval '2 days');
      update headrace_lock set touched = now() - interval '2 days' where key like 'left:%'`)
    for (const _ of [1, 2]) await admin.query(lockStatements('public').prune, [86_400_000, 100])
    expect((await admin.query("select key from headrace_lock where key like 'left:%'")).rows).toEqual([{ key: 'left:held' }])
    await locks.close()
  })

  it('releases a lock that the server grants after the call has timed out', async () => {
    const [late, other] = [createLocks(postgresLocks({ url, timeoutMs: 100 })), createLocks(postgresLocks({ url, timeoutMs: 20_000 }))]
    for (const key of ['late:a', 'late:b']) await (await other.acquire(key)).release()
    // Make sure that the client is connected. With its short timeout, connecting may take several attempts.
    await (await late.acquire('late:c', { waitMs: 60_000 })).release()
    const touched = async () => (await admin.query("select touched from headrace_lock where key = 'late:b'")).rows
    const before = await touched()
    const blocker = await admin.connect()
    try {
      await blocker.query("begin; select from headrace_lock where key = 'late:a' for update")
      // The first request is sent alone. The next two requests are sent together in one call, which blocks on the locked row.
      const free = late.tryAcquire('late:c').catch(() => null)
      await new Promise(process.nextTick)
      const [waiting, failed] = [late.acquire('late:a', { waitMs: 60_000 }), late.tryAcquire('late:b', { ttlMs: 60_000 })]
      await expect(failed).rejects.toMatchObject({ code: 'engine-timeout' })
      // Wait until the server has processed the release of the timed-out request. The request itself is still blocked, and is
      // granted later.
      await expect.poll(touched, { interval: 5 }).not.toEqual(before)
      await blocker.query('rollback')
      expect(await (await waiting).release()).toBe(true)
      await (await free)?.release()
    } finally {
      await blocker.query('rollback')
      blocker.release()
    }
    expect(await (await other.acquire('late:b', { waitMs: 30_000 })).release()).toBe(true)
    await Promise.all([late.close(), other.close()])
  })

  it('does not leave a timed-out call waiting for a row lock on the server', async () => {
    const pool = new pg.Pool({ connectionString: url, application_name: 'gives up' })
    const locks = createLocks(postgresLocks({ pool, timeoutMs: 200 }))
    await expect.poll(async () => (await locks.tryAcquire('row'))?.release()).toBe(true)
    const blocker = await admin.connect()
    try {
      await blocker.query("begin; select from headrace_lock where key = 'row' for update")
      await expect(locks.tryAcquire('row')).rejects.toMatchObject({ code: 'engine-timeout' })
      await locks.close()
      const waiting = "select from pg_stat_activity where application_name = 'gives up' and wait_event_type = 'Lock'"
      await expect.poll(async () => (await admin.query(waiting)).rowCount, { timeout: 15_000 }).toBe(0)
    } finally {
      await blocker.query('rollback')
      blocker.release()
    }
    await pool.end()
  })

  it("does not send a call that timed out while it waited for a connection from the app's pool", async () => {
    const pool = new pg.Pool({ connectionString: url, max: 1 })
    const engine = postgresLocks({ pool, timeoutMs: 200 })
    await expect.poll(() => engine.list(1)).toBeDefined()
    const busy = await pool.connect()
    const request = { key: 'unsent', id: `${engine.client}/1`, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 }
    await expect(engine.acquire(request)).rejects.toMatchObject({ code: 'engine-timeout' })
    busy.release()
    expect((await pool.query("select from headrace_lock where key = 'unsent'")).rowCount).toBe(0)
    await engine.close()
    await pool.end()
  })

  it('does not treat a grant that is still uncommitted during an extension as later than that extension', async () => {
    const engine = postgresLocks({ url, timeoutMs: 20_000 })
    const [key, id] = ['marked', `${engine.client}/1`]
    const mine = await engine.acquire({ key, id, permits: 1, limit: 2, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 })
    const slow = await admin.connect()
    try {
      await slow.query('begin')
      const { rows } = await slow.query("select value from headrace_lock1_acquire($1, 'other/1', 0, 1, 2, 60000, 0, 0, 10, true)", [key])
      const { held, tokenBefore } = await engine.extend(key, id, (mine as { token: number }).token, 60_000)
      expect(held).toBe(true)
      expect(tokenBefore ?? Number.POSITIVE_INFINITY).toBeGreaterThanOrEqual(Number(rows[0].value))
    } finally {
      await slow.query('rollback')
      slow.release()
    }
    await engine.release(key, id)
    await engine.close()
  })

  it('does not report a timeout for a response that arrived while the process was paused', async () => {
    const locks = createLocks(postgresLocks({ url, timeoutMs: 200 }))
    await expect.poll(async () => (await locks.tryAcquire('still'))?.release()).toBe(true)
    const acquiring = locks.tryAcquire('still')
    await new Promise(setImmediate)
    // Block this process until the server has granted the lock and has responded to every session in this database.
    const grantedSql = "select from headrace_lock_holder where key = 'still'"
    const busy = "select from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid() and state = 'active'"
    const waitForReplySql = `do $$ begin while not exists (${grantedSql}) or exists (${busy}) loop perform pg_sleep(0.01), pg_stat_clear_snapshot(); end loop; end $$`
    execFileSync(programPath('psql'), [url, '-c', waitForReplySql])
    blockEventLoop(200)
    expect(await (await acquiring)?.release()).toBe(true)
    await locks.close()
  })

  it("returns connections to the app's pool if they are acquired after the call has timed out", async () => {
    const pool = new pg.Pool({ connectionString: url, max: 2, connectionTimeoutMillis: 20_000 })
    const locks = createLocks(postgresLocks({ pool, timeoutMs: 300 }))
    await Promise.all([pool.query('select 1'), pool.query('select 1')])
    await expect.poll(async () => (await locks.tryAcquire('pool'))?.release()).toBe(true)
    const busy = [await pool.connect(), await pool.connect()]
    await expect(locks.acquire('pool', { waitMs: 200 })).rejects.toMatchObject({ code: 'engine-timeout' })
    for (const client of busy) client.release()
    // A connection that was acquired just before the timeout is used to listen for notifications until the locks are closed.
    await locks.close()
    for (const client of await Promise.all([pool.connect(), pool.connect()])) client.release()
    await pool.end()
  })

  it('acquires, extends and releases many concurrent leases of one process in few calls, and loses none', async () => {
    const count = repeatCount({ some: 1_000, all: 3_000 })
    const pool = new pg.Pool({ connectionString: url })
    const calls = vi.spyOn(pool, 'connect')
    const locks = createLocks(postgresLocks({ pool, timeoutMs: 60_000 }), { ttlMs: 300_000, waitMs: 60_000 })
    const leases = await Promise.all(Array.from({ length: count }, (_, index) => locks.acquire(`many:${index}`)))
    // Extend all leases at once, as happens when their renewal timers fire together after a third of the lease.
    await Promise.all(leases.map((lease) => lease.extend()))
    expect(leases.filter((lease) => !lease.held)).toEqual([])
    expect(await Promise.all(leases.map((lease) => lease.release()))).not.toContain(false)
    expect(calls.mock.calls.length).toBeLessThan(count / 20)
    expect((await locks.list()).filter(({ key }) => key.startsWith('many:'))).toEqual([])
    await locks.close()
    await pool.end()
  })
})
