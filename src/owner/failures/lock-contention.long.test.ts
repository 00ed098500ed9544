/** Tests commands that run concurrently with other transactions which lock the same rows in a different order. */
import { setTimeout as sleep } from 'node:timers/promises'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, collectEvents, nextEvent, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { mysql } from '../../entries/mysql.ts'
import { type PostgresOptions, postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { type AppOptions, accept, command, defineApp } from '../../entries/index.ts'
import { serverMissing, startPgbouncer } from '../../../test/support/dev-servers/servers.ts'
import { mysqld } from '../../tools/dev-servers/mysql.ts'

type Engine = 'postgres' | 'mariadb'

const schema = `create table if not exists product (id int primary key, sold int not null);
  create table if not exists customer (id int primary key, bought int not null)`
const input = z.object({ customer: z.number() })
const customers = 8

async function connect(engine: Engine, url: string): Promise<(text: string) => Promise<unknown>> {
  if (engine === 'mariadb') {
    const connection = await createConnection(url)
    afterTest(() => connection.end())
    return async (text) => (await connection.query(text))[0]
  }
  const client = new pg.Client(url)
  await client.connect()
  afterTest(() => client.end())
  return async (text) => (await client.query(text)).rows
}

/**
 * Starts an app whose commands lock a customer row and then the product row. Retries are disabled, so a single failed
 * attempt fails the command.
 */
async function shopOn(
  engine: Engine,
  {
    withFile = false,
    isPooled = false,
    isolation,
    ...limits
  }: { withFile?: boolean; isPooled?: boolean } & Pick<PostgresOptions, 'isolation'> & AppOptions = {},
) {
  const url = await newDatabase(engine)
  const pooler = isPooled ? await startPgbouncer({ postgresUrl: url, sessionsMax: 4 }) : null
  if (pooler !== null) afterTest(() => pooler.stop())
  const shop =
    engine === 'postgres'
      ? postgres('shop', { url: pooler?.url ?? url, schema, isolation: isolation ?? 'read committed' })
      : mysql('shop', { url, schema })
  const participant = await shop.connect()
  await participant.migrate()
  await participant.close()
  const runSql = await connect(engine, url)
  await runSql('insert into product values (1, 0)')
  await runSql(`insert into customer values ${Array.from({ length: customers }, (_, id) => `(${id}, 0)`).join()}`)
  const common = { input, key: ({ customer }: z.infer<typeof input>) => String(customer), databases: { shop }, retries: 0 }
  const plain = command('plain', {
    ...common,
    async run({ input: { customer }, databases }) {
      await databases.shop.sql`update customer set bought = bought + 1 where id = ${customer}`
      await databases.shop.sql`update product set sold = sold + ${1} where id = ${1}`
      return accept()
    },
  })
  const fast = command('fast', {
    ...common,
    load: () => null,
    decide: () => accept(),
    async save(_state, orders, databases) {
      const rows = orders.map((order) => ({ id: order.input.customer, bought: 1 }))
      await databases.shop.addMany('customer', 'id', rows)
      await databases.shop.addMany('product', 'id', [{ id: 1, sold: orders.length }])
    },
  })
  const opaque = command('opaque', {
    ...common,
    async run({ databases }) {
      await databases.shop.sql`update product set sold = sold + 1 where id = (select 1)`
      return accept()
    },
  })
  const hasty = command('hasty', {
    ...common,
    timeoutMs: 1_000,
    async run({ databases }) {
      // Disable the lock timeout. This simulates many transactions that lock the row one after another, so that no single wait times out.
      await databases.shop.sql`select set_config('lock_timeout', '0', true)`
      await databases.shop.addMany('product', 'id', [{ id: 1, sold: 1 }])
      return accept()
    },
  })
  const child = command('child', {
    ...common,
    async run({ databases }) {
      await databases.shop.insertMany('line', [{ product: 1 }])
      return accept()
    },
  })
  const file = sqlite('file', { schema: 'create table if not exists unused (id text primary key not null)' })
  const touch = command('touch', { input, key: () => 'file', databases: { file }, run: () => accept() })
  const commands = [plain, fast, opaque, hasty, child, ...(withFile ? [touch] : [])]
  const app = await startForTest(defineApp({ name: 'shop', commands, dataDir: temporaryFolder(), handlerTimeoutMs: 10_000, ...limits }))
  return { app, plain, fast, opaque, hasty, child, runSql, another: () => connect(engine, url) }
}

/**
 * Simulates a legacy endpoint with four sessions, each of which locks the product row and then a customer row in a
 * loop. The product row is therefore always locked. Resolves once the sessions are queueing for that row.
 */
async function oldEndpoint(shop: Awaited<ReturnType<typeof shopOn>>, holdMs = 10, lock = '') {
  const done = { commits: 0, victims: 0 }
  let isOver = false
  const lanes = (await Promise.all([1, 2, 3, 4].map(shop.another))).map(async (runSql, lane) => {
    for (let round = lane; !isOver; round++) {
      try {
        await runSql(`begin${lock}`)
        await runSql('update product set sold = sold + 1 where id = 1')
        await sleep(holdMs)
        await runSql(`update customer set bought = bought + 1 where id = ${round % customers}`)
        await runSql('commit')
        done.commits += 1
      } catch {
        done.victims += 1
        await runSql('rollback')
      }
    }
  })
  const stop = async () => {
    isOver = true
    await Promise.all(lanes)
    return done
  }
  afterTest(stop)
  await expect.poll(() => done.commits, { timeout: 20_000, interval: 5 }).toBeGreaterThan(0)
  return stop
}

for (const engine of ['postgres', 'mariadb'] as const) {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`concurrently with a legacy endpoint on ${engine}${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
    it.each(['fast', 'plain', 'opaque'] as const)(
      'commands acquire their rows and commit in order, and no transaction is a deadlock victim (%s)',
      async (form) => {
        const shop = await shopOn(engine)
        const stop = await oldEndpoint(shop)
        const [retries, batches] = [collectEvents('headrace:retry'), collectEvents('headrace:batch')]
        const orders = Array.from({ length: 2 * customers }, (_, place) => shop.app.submit(shop[form], { customer: place % customers }))
        expect(new Set((await Promise.all(orders)).map(({ status }) => status))).toEqual(new Set(['committed']))
        const { commits, victims } = await stop()
        expect(retries).toEqual([])
        // The shortest lock timeout of MySQL (unlike MariaDB) is one second. So on MySQL, the server detects a deadlock before the
        // batch can back off.
        if (engine === 'postgres' || mysqld() === null) expect(victims).toBe(0)
        expect(await shop.runSql('select sold from product')).toEqual([{ sold: commits + orders.length }])
        const applied = batches.flatMap(({ outcomes }) => [...outcomes.keys()].map(({ entry }) => entry))
        const positions = applied.filter(({ key }) => key === '0').map(({ position }) => position)
        expect(positions).toEqual([...positions].sort((a, b) => a - b))
      },
    )

    it('a command waits longer than the default lock wait for a row that keeps changing', async () => {
      const shop = await shopOn(engine)
      await oldEndpoint(shop, 100)
      expect(await shop.app.submit(shop.fast, { customer: 1 })).toMatchObject({ status: 'committed' })
    })

    it('the log names the contended tables and the commands, only once', async () => {
      const { app, fast, runSql } = await shopOn(engine, { retryMaxMs: 50 })
      const [notices, conflicts] = [collectEvents('headrace:notice'), collectEvents('headrace:conflict')]
      await runSql('begin')
      await runSql('select * from product for update')
      const order = app.submit(fast, { customer: 1 })
      while (conflicts.length < 11) await nextEvent('headrace:conflict')
      await runSql('commit')
      expect(await order).toMatchObject({ status: 'committed' })
      expect(notices).toMatchObject([{ level: 'warn', details: { tables: ["'product' of 'shop'"], commands: ['fast'] } }])
    })
  })
}

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`on PostgreSQL${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  it.each([false, true])(
    'a handler that times out while waiting for a row lock does not lose an attempt (with a SQLite file: %s)',
    async (withFile) => {
      const { app, hasty, runSql } = await shopOn('postgres', { withFile })
      await runSql('begin')
      await runSql('select * from product for update')
      const backedOff = nextEvent('headrace:conflict')
      const order = app.submit(hasty, { customer: 1 })
      expect(await Promise.any([backedOff, order])).toMatchObject({ command: 'hasty' })
      await runSql('commit')
      expect(await order).toMatchObject({ status: 'committed' })
    },
  )

  it('acquiring a row does not wait for transactions that hold only a key-share lock on it', async () => {
    const shop = await shopOn('postgres')
    await shop.runSql('begin; select * from product for key share')
    await oldEndpoint(shop, 30)
    expect(await shop.app.submit(shop.fast, { customer: 1 })).toMatchObject({ status: 'committed' })
  })

  it.each([false, true])(
    'a batch backs off from a deferred foreign key, and then waits for the row at commit (with a SQLite file: %s)',
    async (withFile) => {
      const shop = await shopOn('postgres', { withFile })
      await shop.runSql('create table line (product int references product deferrable initially deferred)')
      await oldEndpoint(shop, 60, '; select * from product for update')
      const [retries, conflicts] = [collectEvents('headrace:retry'), collectEvents('headrace:conflict')]
      expect(await shop.app.submit(shop.child, { customer: 1 })).toMatchObject({ status: 'committed' })
      expect(retries).toEqual([])
      expect(conflicts.length).toBeLessThan(20)
    },
  )

  const noPooler = serverMissing('pgbouncer')
  it.skipIf(noPooler !== null)(`a command acquires a contended row behind PgBouncer${skipSuffix(noPooler)}`, async () => {
    const shop = await shopOn('postgres', { isPooled: true })
    await oldEndpoint(shop, 60)
    expect(await shop.app.submit(shop.fast, { customer: 1 })).toMatchObject({ status: 'committed' })
  })

  it('a command that encounters serialization failures is never refused', async () => {
    const shop = await shopOn('postgres', { isolation: 'repeatable read', batchRetriesMax: 0 })
    const stop = await oldEndpoint(shop)
    const notice = nextEvent('headrace:notice')
    const order = shop.app.submit(shop.fast, { customer: 1 })
    await Promise.any([notice, order])
    await stop()
    expect(await order).toMatchObject({ status: 'committed' })
  })
})
