import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { captureWarnings } from '../../../test/support/warnings.ts'
import { countingApp, migrateDatabase } from '../../../test/support/cluster/harness.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { type Server, serverMissing, startPgbouncer } from '../../../test/support/dev-servers/servers.ts'
import { createLocks } from '../../components/lock/locks.ts'
import { postgresLocks } from '../../components/lock/postgres/engine.ts'
import { createQueue } from '../../components/queue/index.ts'
import { QueueClient } from '../../components/queue/postgres/client.ts'
import { postgresQueue } from '../../components/queue/postgres/engine.ts'
import type { PostgresConnection } from './connection.ts'
import { ConnectionPool } from './connection-pool.ts'
import type { PoolerMode } from './pooler.ts'
import { startRelay } from '../../../test/support/connections/postgres/relay.ts'

const missing = serverMissing('postgres') ?? serverMissing('pgbouncer')
const timeoutMs = 20_000
const poolOptions = { name: 'shop', connectTimeoutMs: timeoutMs, statementsMax: 10 }

describe.skipIf(missing !== null)(`poolers and proxies${missing === null ? '' : ` (${missing})`}`, () => {
  let direct: string
  let poolers: Record<'session' | 'transaction', Server>
  beforeAll(async () => {
    direct = await migrateDatabase(await newDatabase('postgres'))
    const start = (mode: 'session' | 'transaction') => startPgbouncer({ postgresUrl: direct, mode, sessionsMax: 20 })
    poolers = { session: await start('session'), transaction: await start('transaction') }
  })
  afterAll(() => Promise.all(Object.values(poolers ?? {}).map((pooler) => pooler.stop())))

  function acquire(url: string, pooler?: PoolerMode): Promise<PostgresConnection> {
    const config = { connectionString: url, application_name: `headrace:${'long'.repeat(20)}`, pipeline: true }
    const pool = ConnectionPool.open(config, { ...poolOptions, pooler })
    onTestFinished(() => pool.destroy())
    return pool.acquire()
  }
  const isPooled = async (url: string, pooler?: PoolerMode): Promise<boolean> => (await acquire(url, pooler)).serverInfo.pooled
  const behindNeon = async (url: string): Promise<string> => (await startRelay(url, { inventsIds: true })).url

  it('a proxy that only invents process ids is no pooler, and statements can be cancelled through it', async () => {
    const connection = await acquire(await behindNeon(direct))
    expect(connection).toMatchObject({ pipelined: true, serverInfo: { proxied: true, pooled: false } })
    const sleeping = connection.script('select pg_sleep(19)', 'statement', timeoutMs).catch((error: unknown) => error)
    const observer = await acquire(direct)
    const text = "select from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
    const sleepers = async () => (await observer.query(text, [], 'call', timeoutMs)).rowCount
    await expect.poll(sleepers, { timeout: timeoutMs }).toBe(1)
    connection.cancel()
    await sleeping
    await expect.poll(sleepers, { timeout: 10_000 }).toBe(0)
  })

  it.each(['session', 'transaction'] as const)('PgBouncer in %s mode is a pooler, cold or warm, and also behind a proxy', async (mode) => {
    const { url } = poolers[mode]
    expect([await isPooled(url), await isPooled(url), await isPooled(await behindNeon(url))]).toEqual([true, true, true])
  })

  it('a session that an earlier client started counts as shared, even with the same name', async () => {
    const { url } = await startRelay(direct, { inventsIds: true, reusesSessions: true })
    // A session's age is known only to within one round trip. Each client leaves the session to the next, which finds it older.
    const visit = async (): Promise<boolean> => {
      const connection = await acquire(url)
      await connection.client.end()
      return connection.serverInfo.pooled
    }
    await visit()
    await expect.poll(visit).toBe(true)
  })

  it("a connection of the user's pool has no proof behind a proxy", async () => {
    const theirs = new pg.Pool({ connectionString: await behindNeon(direct), application_name: 'shop' }).on('error', () => {})
    const connection = await ConnectionPool.wrap(theirs, poolOptions).acquire()
    connection.release()
    await theirs.end()
    expect(connection.serverInfo.pooled).toBe(true)
  })

  it('the option overrides the detection', async () => {
    const { url } = poolers.session
    expect([await isPooled(url, 'session'), await isPooled(url, 'none'), await isPooled(direct, 'transaction')]).toEqual([
      false,
      false,
      true,
    ])
    const participant = await postgres('shop', { url: direct, pooler: 'transaction' }).connect()
    onTestFinished(() => participant.close())
    expect(await participant.check()).toContainEqual(expect.objectContaining({ name: 'pooler' }))
    const options = { url, pooler: true as never }
    for (const make of [() => postgres('shop', options), () => postgresQueue(options), () => postgresLocks(options)])
      expect(make).toThrow('must be one of: none, session, transaction')
  })

  it("a pooler that the user has denied never runs another connection's prepared statement", async () => {
    const pooler = await startPgbouncer({ postgresUrl: direct })
    onTestFinished(() => pooler.stop())
    for (const word of ['add', 'withdraw']) {
      const connection = await acquire(pooler.url, 'none')
      const part = { text: `select '${word}' as word`, values: [], cacheable: true, rows: true }
      for (const _ of [1, 2]) expect(await connection.sendPipeline([part], 'call', timeoutMs)).toMatchObject([{ rows: [{ word }] }])
    }
  })

  it('behind a pooler, no request is sent before the previous request is answered', async () => {
    const relay = await startRelay(poolers.transaction.url, {})
    const connection = await acquire(relay.url)
    await Promise.all([connection.script('select pg_sleep(0.05)', 'statement', timeoutMs), connection.client.query('select 1')])
    expect(relay.overlaps).toBe(0)
  })

  it.each(['a pooler', 'a proxy'])('an app behind %s sends one transaction at a time', async (kind) => {
    const relay = await startRelay(kind === 'a pooler' ? poolers.transaction.url : direct, { inventsIds: true })
    const { app, add, count } = countingApp(relay.url)
    onTestFinished(() => app.stop())
    await app.start()
    await Promise.all([1, 2, 3].map(() => app.submit(add, { id: kind })))
    expect(await app.query(count, { id: kind })).toBe(3)
    await app.stop()
    expect(relay.overlaps).toBe(0)
  })

  it('a setting in the url that the pooler refuses is named with its remedy', async () => {
    await expect(acquire(`${poolers.session.url}?statement_timeout=5000`)).rejects.toMatchObject({
      code: 'engine-refused',
      message: expect.stringMatching(/statement_timeout.*ALTER ROLE/),
    })
  })

  it.each([
    ['session', undefined, 0],
    ['transaction', undefined, 1],
    ['transaction', 'transaction', 0],
  ] as const)('queues and locks work in %s mode with the option %s, and each warns %i times', async (mode, pooler, warningCount) => {
    const warnings = captureWarnings(/HEADRACE_POOLER/)
    const options = { url: poolers[mode].url, pooler, timeoutMs }
    const queue = createQueue({ engine: postgresQueue(options) })
    const locks = createLocks(postgresLocks(options), { ttlMs: 300, waitMs: timeoutMs })
    onTestFinished(async () => void (await Promise.all([queue.close(), locks.close()])))
    const name = `mails-${mode}-${pooler}`
    await queue.declare(name)
    const received: unknown[] = []
    await queue.consumer.run(name, ({ value }) => void received.push(value))
    for (const body of ['first', 'a "second", {with} \\ and NULL']) {
      await queue.producer.publish(name, body)
      await expect.poll(() => received, { timeout: timeoutMs }).toContain(body)
    }
    expect(await Promise.all([1, 2].map((caller) => locks.using(name, () => caller)))).toEqual([1, 2])
    await expect.poll(() => warnings, { timeout: timeoutMs }).toHaveLength(2 * warningCount)
    for (const warning of warnings) expect(warning).toContain('session mode')
  })

  it.each([undefined, 'transaction'] as const)(
    'waiters with the option %s take turns, and leave nothing in a shared session',
    async (pooler) => {
      captureWarnings(/HEADRACE_POOLER/)
      const options = { url: poolers.transaction.url, pooler, timeoutMs }
      // Neither a lease nor a wait ends during the test, so only polling finds a grant.
      const open = () => createLocks(postgresLocks(options), { ttlMs: 600_000, waitMs: 600_000 })
      const [holder, locks] = [open(), open()]
      const queue = createQueue({ engine: postgresQueue(options) })
      onTestFinished(async () => void (await Promise.all([queue, holder, locks].map((each) => each.close()))))
      const key = `turns-${pooler}`
      await queue.declare(key)
      await queue.consumer.run(key, () => undefined)
      const admin = await acquire(direct)
      const count = async (from: string) =>
        Number((await admin.query(`select count(*) from ${from}`, [], 'call', timeoutMs)).rows[0]?.['count'])
      const turns: number[] = []
      const waits: Promise<unknown>[] = []
      const lease = await holder.acquire(key)
      for (let turn = 0; turn < 6; turn++) {
        waits.push((turn % 2 === 0 ? locks : holder).using(key, () => turns.push(turn)))
        await expect.poll(() => locks.counts.waiting + holder.counts.waiting, { timeout: timeoutMs }).toBe(turn + 1)
      }
      await lease.release()
      await Promise.all(waits)
      expect(turns).toEqual([0, 1, 2, 3, 4, 5])
      expect(
        await count(
          "pg_locks where locktype = 'advisory' and mode = 'ExclusiveLock' and database = (select oid from pg_database where datname = current_database())",
        ),
      ).toBe(0)
      const shared = await acquire(poolers.transaction.url)
      expect((await shared.query('select pg_listening_channels()', [], 'call', timeoutMs)).rows).toEqual([])
    },
  )

  it('a grant does not make all polling waiters ask again', async () => {
    const engine = postgresLocks({ url: poolers.transaction.url, pooler: 'transaction', timeoutMs })
    const locks = createLocks(engine, { ttlMs: 600_000, waitMs: 600_000 })
    onTestFinished(() => locks.close())
    const requests = vi.spyOn(engine, 'acquire')
    const [count, startedAt] = [80, performance.now()]
    await Promise.all(Array.from({ length: count }, () => locks.using('crowd', () => undefined)))
    // All waiters also ask at most once a second, and the oldest asks every few milliseconds.
    const seconds = (performance.now() - startedAt) / 1_000
    expect(requests.mock.calls.length).toBeLessThan(count * (5 + seconds) + 100 * seconds)
  })

  it('a polling waiter finds its grant although an older waiter of its process has lost its place', async () => {
    const options = { url: poolers.transaction.url, pooler: 'transaction', timeoutMs } as const
    const engine = postgresLocks(options)
    const locks = createLocks(engine, { ttlMs: 600_000, waitMs: 600_000 })
    onTestFinished(() => locks.close())
    const lease = await locks.acquire('overtaken')
    const requests = vi.spyOn(engine, 'acquire')
    const turns: string[] = []
    const waits = []
    const younger = Array.from({ length: 12 }, (_, index) => `younger ${index}`)
    for (const name of ['older', ...younger]) {
      waits.push(locks.using('overtaken', () => sleep(40).then(() => turns.push(name))))
      await expect.poll(() => locks.counts.waiting, { timeout: timeoutMs }).toBe(waits.length)
    }
    const moveBack =
      'update headrace.headrace_lock_waiter set seq = default where seq = (select min(seq) from headrace.headrace_lock_waiter)'
    await (await acquire(direct)).script(moveBack, 'call', timeoutMs)
    const [olderId, polledBefore] = [requests.mock.calls[0]?.[0].id, requests.mock.calls.length]
    await lease.release()
    await Promise.all(waits)
    expect(turns).toEqual([...younger, 'older'])
    // Only the first of these grants is found by asking for all waiters, so the older waiter stops polling until its turn.
    expect(requests.mock.calls.slice(polledBefore).filter(([{ id }]) => id === olderId).length).toBeLessThan(200)
  })

  it.each(['direct', 'transaction'] as const)("the server enforces a queue's timeout, and a shared session keeps none: %s", async (way) => {
    const connectionString = way === 'direct' ? direct : poolers[way].url
    const client = new QueueClient({ settings: () => ({ connectionString }), schemas: {}, setUp: true, timeoutMs, connectionsMax: 2 })
    onTestFinished(() => client.close())
    const text = "select current_setting('statement_timeout') as timeout"
    expect([(await client.query(text)).rows, (await client.read(text)).rows]).toEqual([[{ timeout: '20s' }], [{ timeout: '20s' }]])
    const values = ['a "b", {c} \\', 'NULL', '', null]
    expect((await client.query('select to_json($1::text[]) as list', [values])).rows).toEqual([{ list: values }])
    expect((await (await acquire(connectionString)).query(text, [], 'call', timeoutMs)).rows).toEqual([{ timeout: '0' }])
  })
})
