/** Tests that every user of PostgreSQL works however the app has configured or instrumented `pg`. */
import pg from 'pg'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { errorOf, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, command, defineApp, query, table } from '../../entries/index.ts'
import { postgresLocks } from '../../components/lock/postgres/engine.ts'
import { postgresFenced, postgresFenceSql } from '../../components/lock/postgres/fence.ts'
import { createQueue } from '../../components/queue/index.ts'
import { postgresQueue } from '../../components/queue/postgres/engine.ts'
import { ConnectionPool } from './connection-pool.ts'

const missing = serverMissing('postgres')
const timeoutMs = 20_000

function refuseToParse(): never {
  throw new Error("The app's parser was called.")
}

/** Each function changes `pg` until the test ends, and returns the options of the app's own pool. */
const setUps: Readonly<Record<string, () => pg.PoolConfig>> = {
  'global type parsers'() {
    const parsers = vi.spyOn(pg.types, 'getTypeParser').mockReturnValue(refuseToParse)
    onTestFinished(() => parsers.mockRestore())
    return { types: { getTypeParser: () => refuseToParse } }
  },
  'binary results and dates in UTC'() {
    const { binary, parseInputDatesAsUTC } = pg.defaults
    Object.assign(pg.defaults, { binary: true, parseInputDatesAsUTC: true })
    onTestFinished(() => void Object.assign(pg.defaults, { binary, parseInputDatesAsUTC }))
    return {}
  },
  // This is what OpenTelemetry does with the option `addSqlCommenterCommentToQueries`.
  'a comment on a copy of each query'() {
    const original = pg.Client.prototype.query as (...args: unknown[]) => unknown
    function commented(this: pg.Client, first: Partial<pg.QueryConfig>, ...rest: unknown[]) {
      const isCopied = typeof first.text === 'string' && first.name === undefined
      return original.call(this, isCopied ? { ...first, text: `${first.text} /* traced */` } : first, ...rest)
    }
    Object.assign(pg.Client.prototype, { query: commented })
    onTestFinished(() => void Object.assign(pg.Client.prototype, { query: original }))
    return {}
  },
}

describe.skipIf(missing !== null)(`pg${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  it.for(Object.keys(setUps))('with %s serves an app, a queue, locks and the fence', async (name) => {
    const url = await newDatabase('postgres')
    const pool = new pg.Pool({ connectionString: url, ...setUps[name]?.() }).on('error', () => {})
    onTestFinished(() => pool.end())

    const schema = 'create table if not exists item (id bigint primary key, sold boolean, at timestamptz, price numeric, tags json)'
    const shop = postgres('shop', { pool, schema, connectTimeoutMs: timeoutMs })
    const migration = await shop.connect()
    await migration.migrate()
    await migration.close()
    const row = { id: 2n ** 60n, sold: false, at: new Date('2026-01-31T12:00:00Z'), price: '1.50', tags: '["a"]' }
    const items = table(shop, 'item').key('id')
    const common = { input: z.null(), tables: { items } }
    const add = command('add', { ...common, key: () => 1, run: ({ tables }) => accept(void tables.items.insert(row)) })
    const list = query('list', {
      input: z.null(),
      databases: { shop },
      load: async (_, databases) => (await databases.shop.selectIn('item', 'id', [row.id])).map((each) => Object.values(each).join()),
    })
    const app = await startForTest(defineApp({ name: 'shop', dataDir: temporaryFolder(), commands: [add], queries: [list] }))
    expect((await app.submit(add, null)).status).toBe('committed')
    expect(await app.query(list, null)).toEqual([Object.values(row).join()])

    const locks = postgresLocks({ pool, timeoutMs })
    onTestFinished(() => locks.close())
    const id = `${locks.client}/1`
    const request = { key: 'k', id, permits: 1, limit: 1, ttlMs: 60_000, waitMs: 0, tokenFloor: 0 }
    expect(await locks.acquire(request)).toEqual({ state: 'granted', token: expect.any(Number), remainingMs: expect.any(Number) })
    expect(await locks.list(10)).toMatchObject([{ key: 'k', limit: 1, holders: [{ id }] }])

    await pool.query(postgresFenceSql)
    const queue = createQueue({ engine: postgresQueue({ url, timeoutMs }) })
    onTestFinished(() => queue.close())
    await queue.declare('mail', { partitions: 1 })
    await queue.producer.publish('mail', 'first')
    const lease = (token: number) => ({ tokens: new Map([['k', token]]) })
    await postgresFenced(pool, lease(200), (transaction) => queue.producer.publish('mail', 'second', { transaction }))
    expect(await errorOf(postgresFenced(pool, lease(199), async () => {}))).toMatchObject({ code: 'fenced', token: 199, highest: 200 })
    const received: unknown[] = []
    await queue.consumer.run('mail', ({ value }) => void received.push(value))
    await expect.poll(() => received, { timeout: timeoutMs }).toEqual(['first', 'second'])
  })

  it('sends no part of a pipeline that cannot be encoded, even if the pipeline had to wait for its turn', async () => {
    const options = { name: 'shop', connectTimeoutMs: timeoutMs, statementsMax: 10 }
    const pool = ConnectionPool.open({ connectionString: await newDatabase('postgres'), pipeline: false }, options)
    onTestFinished(() => pool.destroy())
    const connection = await pool.acquire()
    const part = (text: string, ...values: string[]) => ({ text, values, cacheable: true, rows: true })
    const created = connection.script('create table item (id text)', 'statement', timeoutMs)
    const parts = [part("insert into item values ('a')"), part('commit'), part('select $1', {} as never)]
    const warning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    onTestFinished(() => warning.mockRestore())
    const error = await errorOf(connection.sendPipeline(parts, 'statement', timeoutMs))
    await created
    expect([error.code, error.message]).toEqual(['sql-failed', expect.stringContaining('could not be encoded')])
    connection.release()
    expect((await (await pool.acquire()).query('select id from item', [], 'read', timeoutMs)).rows).toEqual([])
  })
})
