/** Tests that databases, queues and locks all detect and handle a lost or read-only PostgreSQL connection in the same way. */
import { createRequire } from 'node:module'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { type PostgresPool, postgresLocks } from '../../components/lock/postgres/engine.ts'
import { postgresFenced, postgresFenceSql } from '../../components/lock/postgres/fence.ts'
import { postgresQueue } from '../../components/queue/postgres/engine.ts'
import { interceptedUrl } from '../../../test/support/queue/protocol-proxy.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { PostgresListener } from './listener.ts'
import { ConnectionPool } from './connection-pool.ts'
import { readOnlyCheckIntervalMs } from '../read-only-server.ts'

const missing = serverMissing('postgres')
const timeoutMs = 20_000
const schema = 'create table if not exists item (id text primary key)'
let names = 0

interface User {
  write(): Promise<unknown>
  close(): Promise<unknown>
}

function poolOfApp(url: string): pg.Pool {
  const pool = new pg.Pool({ connectionString: url }).on('error', () => {})
  onTestFinished(() => pool.end())
  return pool
}

async function database(where: { url: string } | { pool: pg.Pool }): Promise<User> {
  const participant = await postgres('main', { ...where, connectTimeoutMs: timeoutMs }).connect()
  return {
    async write() {
      const branch = await participant.begin({ gid: `g${names++}`, statementTimeoutMs: timeoutMs })
      try {
        await branch.database.insertMany('item', [{ id: branch.gid }])
        await branch.commit()
      } finally {
        await branch.abort()
      }
    },
    close: () => participant.close(),
  }
}

function locks(where: { url: string } | { pool: PostgresPool }): User {
  const engine = postgresLocks({ ...where, timeoutMs })
  const request = { id: `${engine.client}/1`, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 }
  return { write: () => engine.acquire({ ...request, key: `k${names++}` }), close: () => engine.close() }
}

/** Wraps a pool so that it exposes only the members that the `PostgresPool` type requires. */
function poolWrapper(pool: pg.Pool): PostgresPool {
  return {
    query: (query) => pool.query(query as pg.QueryConfig),
    async connect() {
      const client = await pool.connect()
      return { query: (query) => client.query(query as pg.QueryConfig), on: client.on.bind(client), release: client.release }
    },
  }
}

const users: Readonly<Record<string, (url: string) => User | Promise<User>>> = {
  'a database': (url) => database({ url }),
  'a database on a pool of the app': (url) => database({ pool: poolOfApp(url) }),
  'a queue': (url) => {
    const engine = postgresQueue({ url, timeoutMs })
    return {
      write: () => engine.declare({ name: `t${names++}`, partitions: 1, groups: ['g'], messagesMax: 1 }),
      close: () => engine.close(),
    }
  },
  'locks': (url) => locks({ url }),
  'locks on a pool of the app': (url) => locks({ pool: poolOfApp(url) }),
  'locks on what looks like a pool': (url) => locks({ pool: poolWrapper(poolOfApp(url)) }),
}

/**
 * Stops the monotonic clock for this test. A connection is therefore not checked again until the test advances the
 * clock with the returned function.
 */
function stopClock(): (ms: number) => void {
  let now = performance.now()
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now)
  onTestFinished(() => clock.mockRestore())
  return (ms) => {
    now += ms
  }
}

function errorResponse(severity: string, code: string): Buffer {
  const fields = Buffer.from(`S${severity}\0C${code}\0Mit says so\0\0`)
  return Buffer.concat([Buffer.from([0x45, 0, 0, 0, fields.length + 4]), fields])
}

describe.skipIf(missing !== null)(`connections to PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let admin: pg.Client
  beforeAll(async () => {
    url = await newDatabase('postgres')
    admin = new pg.Client(url)
    await admin.connect()
    await admin.query(postgresFenceSql)
    const participant = await postgres('main', { url, schema, connectTimeoutMs: timeoutMs }).connect()
    await participant.migrate()
    await participant.close()
    for (const name of ['a queue', 'locks']) {
      const user = await users[name]?.(url)
      await user?.write()
      await user?.close()
    }
  })
  afterAll(() => admin.end())

  /**
   * Makes the database read-only while `run` executes. Sessions that start during that time stay read-only afterwards,
   * like sessions on the old primary after a switchover.
   */
  async function whileReadOnly(run: () => Promise<unknown>): Promise<void> {
    await admin.query(`alter database ${admin.database} set default_transaction_read_only = on`)
    try {
      await run()
    } finally {
      await admin.query(`alter database ${admin.database} reset default_transaction_read_only`)
    }
  }

  describe.each(Object.entries(users))('of %s', (_, open) => {
    /**
     * Opens the component through a proxy that can replace the server's next response. The socket stays open after an
     * injected response, so the client must classify the error by its content alone.
     */
    async function opened() {
      const proxy = { connections: 0, nextResponse: null as Buffer | null }
      const through = await interceptedUrl(url, (piece, direction) => {
        if (direction === 'up' && piece.includes('user\0')) proxy.connections += 1
        const response = direction === 'down' ? proxy.nextResponse : null
        if (response !== null) proxy.nextResponse = null
        return response ?? piece
      })
      const user = await open(through)
      onTestFinished(async () => {
        await user.close()
      })
      return { proxy, write: user.write }
    }

    it('are treated as lost after any FATAL error, and are not reused', async () => {
      const { proxy, write } = await opened()
      await write()
      for (const code of ['XX000', '25P04', '40001']) {
        const before = proxy.connections
        proxy.nextResponse = errorResponse('FATAL', code)
        await expect(write()).rejects.toMatchObject({ code: 'engine-unavailable', details: { sqlState: code } })
        await write()
        expect(proxy.connections).toBe(before + 1)
      }
    })

    it('fail as unavailable while a pooler is full, and as refused for a wrong password or database', async () => {
      const { proxy, write } = await opened()
      for (const [state, code] of Object.entries({ 'XX000': 'engine-unavailable', '28P01': 'engine-refused', '3D000': 'engine-refused' })) {
        proxy.nextResponse = errorResponse('FATAL', state)
        await expect(write()).rejects.toMatchObject({ code })
      }
    })

    it('fail as unavailable after a read-only error, and are not reused', async () => {
      stopClock()
      const { proxy, write } = await opened()
      await whileReadOnly(() => expect(write()).rejects.toMatchObject({ code: 'engine-unavailable', details: { readOnly: true } }))
      await write()
      expect(proxy.connections).toBe(2)
    })
  })

  it('that a queue or locks use only for reading are replaced when their server has become read-only', async () => {
    const advance = stopClock()
    const readOnlyCheck = 'pg_is_in_recovery() or'
    const proxy = { connections: 0, isOld: false }
    const through = await interceptedUrl(url, (piece, direction) => {
      if (direction !== 'up') return piece
      if (piece.includes('user\0')) Object.assign(proxy, { connections: proxy.connections + 1, isOld: false })
      return proxy.isOld
        ? Buffer.from(piece.toString('latin1').replace(readOnlyCheck, 'true or'.padEnd(readOnlyCheck.length)), 'latin1')
        : piece
    })
    const [queue, engine] = [postgresQueue({ url: through, timeoutMs }), postgresLocks({ url: through, timeoutMs })]
    onTestFinished(() => Promise.all([queue.close(), engine.close()]).then(() => {}))
    const reads = [() => queue.topics(), () => engine.list(0)]
    const results = [await queue.topics(), await engine.list(0)]
    advance(readOnlyCheckIntervalMs + 5)
    for (const [index, read] of reads.entries()) {
      Object.assign(proxy, { connections: 0, isOld: true })
      expect(await read()).toEqual(results[index])
      expect(proxy.connections).toBe(1)
    }
  })

  it('are initialized and get their listeners only once if a pool returns minimal wrappers around its clients', async () => {
    const pool = poolOfApp(url)
    const user = locks({ pool: poolWrapper(pool) })
    const listeners: number[] = []
    pool.on('release', (_, client) => listeners.push(client.listenerCount('error') + client.listenerCount('end')))
    for (let call = 0; call < 3; call++) await user.write()
    await user.close()
    expect(new Set(listeners).size).toBe(1)
  })

  it('keep the prepared statements of two copies of Headrace separate', async () => {
    const pool = poolOfApp(url)
    const text = 'select 1'
    // Node and Vitest each load their own copy.
    const loadedByNode: typeof ConnectionPool = createRequire(import.meta.url)('./connection-pool.ts').ConnectionPool
    for (const copy of [ConnectionPool, loadedByNode]) {
      const connection = await copy.wrap(pool, { name: 'main', connectTimeoutMs: timeoutMs, statementsMax: 1 }).acquire()
      await connection
        .sendPipeline([{ text, values: [], cacheable: true, rows: true }], 'call', timeoutMs)
        .finally(() => connection.release())
    }
    const prefixes = "select distinct rtrim(name, '0123456789') from pg_prepared_statements where statement = $1"
    expect((await pool.query(prefixes, [text])).rowCount).toBe(2)
  })

  it('track their prepared statements correctly if a pool returns a new wrapper for the same client each time', async () => {
    const pool = poolOfApp(url)
    const user = locks({ pool: { ...poolWrapper(pool), connect: async () => new Proxy(await pool.connect(), {}) } })
    try {
      await user.write()
      await user.write()
    } finally {
      await user.close()
    }
    expect((await pool.query('select from pg_prepared_statements')).rowCount).toBe(1)
  })

  it('of a fenced write are not returned to the pool after a read-only error', async () => {
    const pool = poolOfApp(url)
    const write = (): Promise<void> => postgresFenced(pool, { tokens: new Map([['k', 1]]) }, async () => {})
    await whileReadOnly(() => expect(write()).rejects.toMatchObject({ code: '25006' }))
    await write()
  })

  it('that listen for notifications are replaced if their server is read-only, and the listener reports the gap', async () => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] })
    const lifetime = new Lifetime()
    const pool = ConnectionPool.open({ connectionString: url }, { name: 'main', connectTimeoutMs: timeoutMs, statementsMax: 0 })
    onTestFinished(async () => {
      await lifetime.close(() => pool.close())
      vi.useRealTimers()
    })
    const events: string[] = []
    const listener = new PostgresListener({
      lifetime,
      timeoutMs,
      acquire: () => pool.acquire(),
      listen: (send) => send('listen news'),
      onNotification: (payload) => events.push(payload),
      onLost: () => events.push('lost'),
      onReconnected: () => events.push('gap'),
    })
    await whileReadOnly(() => listener.ready())
    vi.advanceTimersToNextTimer()
    vi.useRealTimers()
    await expect.poll(() => events, { interval: 5 }).toEqual(['lost', 'gap'])
    await admin.query("notify news, 'heard'")
    await expect.poll(() => events, { interval: 5 }).toEqual(['lost', 'gap', 'heard'])
  })
})
