/** Tests publishing inside the user's own transaction, with several popular PostgreSQL clients. */
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { drizzle as drizzle1 } from 'drizzle-orm-1/node-postgres'
import { Kysely, PostgresDialect } from 'kysely'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { createQueue, type PublishOptions, type Queue } from '../index.ts'
import { sqliteQueue } from '../sqlite/engine.ts'
import { postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')
/** A string with characters that incorrect SQL escaping would corrupt. */
const odd = 'it\'s $1 \\ "x" \n 😀'

describe.skipIf(missing !== null)(`publishing within a transaction${missing === null ? '' : ` (${missing})`}`, () => {
  let queue: Queue
  let pool: pg.Pool
  let other: postgres.Sql
  const seen: (readonly [unknown, string])[] = []
  beforeAll(async () => {
    const url = await newDatabase('postgres')
    pool = new pg.Pool({ connectionString: url })
    other = postgres(url, { max: 2 })
    await pool.query('create table orders (id text primary key)')
    queue = createQueue({ engine: postgresQueue({ url }) })
    await queue.declare('placed', { partitions: 2, messagesMax: 100 })
    await queue.consumer.run('placed', ({ value, key }) => void seen.push([value, key]))
  })
  afterAll(async () => {
    await queue.close()
    await pool.end()
    await other.end()
  })

  const order = 'insert into orders (id) values ($1)'
  const clients: Record<string, (id: string, end: (transaction: unknown) => Promise<void>) => Promise<unknown>> = {
    async 'pg'(id, end) {
      const client = await pool.connect()
      try {
        await client.query('begin')
        await client.query(order, [id])
        await end(client)
        await client.query('commit')
      } catch (error) {
        await client.query('rollback')
        throw error
      } finally {
        client.release()
      }
    },
    'Kysely': (id, end) =>
      new Kysely<{ orders: { id: string } }>({ dialect: new PostgresDialect({ pool }) }).transaction().execute(async (transaction) => {
        await transaction.insertInto('orders').values({ id }).execute()
        await end(transaction)
      }),
    'Drizzle-0.45': (id, end) =>
      drizzle({ client: pool }).transaction(async (transaction) => {
        await transaction.execute(sql`insert into orders (id) values (${id})`)
        await end(transaction)
      }),
    'Drizzle-1.0': (id, end) =>
      drizzle1({ client: pool }).transaction(async (transaction) => {
        await transaction.execute(`insert into orders (id) values ('${id}')`)
        await end(transaction)
      }),
    'postgres.js': (id, end) =>
      other.begin(async (transaction) => {
        await transaction`insert into orders (id) values (${id})`
        await end(transaction)
      }),
  }

  it.for(Object.keys(clients))(
    'with %s delivers the message if and only if the transaction commits, and blocks no other publisher',
    async (name) => {
      const begin = clients[name] as NonNullable<(typeof clients)[string]>
      const rolledBack = begin(`${name}-1`, async (transaction) => {
        await queue.producer.publish('placed', 'never', { key: name, transaction })
        throw new Error('changed my mind')
      })
      await expect(rolledBack).rejects.toThrow('changed my mind')
      await begin(`${name}-2`, async (transaction) => {
        const id = `${name}-2`
        expect(await queue.producer.publish('placed', [name, odd], { key: name, id, transaction })).toEqual({ id, duplicate: false })
        await queue.producer.publish('placed', [name, 'without a key'], { transaction })
        await queue.producer.publish('placed', [name, 'meanwhile'], { key: name })
      })
      await queue.producer.publish('placed', [name, 'after'], { key: name })
      await expect.poll(() => seen.filter(([value]) => (value as string[])[0] === name).length).toBe(4)
      const ofKey = seen.filter(([, key]) => key === name).map(([value]) => (value as string[])[1])
      expect(ofKey).toEqual(['meanwhile', odd, 'after'])
      expect(seen.some(([value]) => value === 'never')).toBe(false)
      expect((await pool.query('select id from orders where id like $1', [`${name}%`])).rows).toEqual([{ id: `${name}-2` }])
      await expect
        .poll(async () => (await queue.counts())[0]?.partitions.every(({ depth, delayed }) => depth === 0 && delayed === 0))
        .toBe(true)
    },
  )

  /** Publishes one message in an otherwise empty transaction, and commits. */
  const committed = (topic: string, options: PublishOptions): Promise<unknown> =>
    other.begin((transaction) => queue.producer.publish(topic, 1, { ...options, transaction }))

  it.for([100, 1_000_000])('refuses a client that has no open transaction, and publishes nothing (messagesMax %i)', async (messagesMax) => {
    const name = `slips-${messagesMax}`
    const topic = await queue.declare(name, { partitions: 1, messagesMax })
    const client = await pool.connect()
    onTestFinished(() => client.release())
    const slips: unknown[] = [
      pool,
      client,
      other,
      drizzle({ client: pool }),
      drizzle1({ client: pool }),
      new Kysely({ dialect: new PostgresDialect({ pool }) }),
    ]
    for (const [kind, begin] of Object.entries(clients)) await begin(`${name}-${kind}`, async (ended) => void slips.push(ended))
    for (const transaction of slips)
      await expect(queue.producer.publish(name, 1, { key: 'a', transaction })).rejects.toMatchObject({
        code: 'option-invalid',
        message: expect.stringContaining('no transaction open'),
      })
    expect(await topic.peek({ partition: 0 })).toEqual([])
  })

  it.for(['rollback', 'rollback; begin; select txid_current()'])(
    'publishes nothing if "%s" runs in the middle of the call',
    async (ending) => {
      const topic = await queue.declare('overtaken', { partitions: 1 })
      const client = await pool.connect()
      onTestFinished(() => client.release())
      await client.query('begin')
      let calls = 0
      const query = async (text: string, values: unknown[]) => {
        const result = await client.query(text, values)
        if (calls++ === 0) await client.query(ending)
        return result
      }
      const published = queue.producer.publish('overtaken', 1, { key: 'a', transaction: { query } })
      await expect(published).rejects.toMatchObject({ code: 'option-invalid' })
      await client.query('commit')
      expect(await topic.peek({ partition: 0 })).toEqual([])
    },
  )

  it('keeps concurrent calls in order in a transaction without earlier writes, and respects savepoints', async () => {
    const topic = await queue.declare('at-once', { partitions: 1 })
    await other.begin(async (transaction) => {
      const publish = (id: string): Promise<unknown> => queue.producer.publish('at-once', 1, { id, key: 'a', transaction })
      await transaction.savepoint(() => Promise.all(['a', 'b', 'c'].map(publish)))
      await expect(transaction.savepoint(() => publish('never').then(() => Promise.reject(new Error('undone'))))).rejects.toThrow('undone')
      await publish('d')
    })
    expect((await topic.peek({ partition: 0 })).map(({ id }) => id)).toEqual(['a', 'b', 'c', 'd'])
  })

  it('stores the other messages of a concurrent publish that repeats an id from the transaction', async () => {
    await queue.declare('unread', { partitions: 1 })
    const client = await pool.connect()
    try {
      await client.query('begin')
      await queue.producer.publish('unread', 1, { id: 'twice', key: 'a', transaction: client })
      const published = Promise.all(['twice', 'b', 'c'].map((id) => queue.producer.publish('unread', 1, { id, key: 'a' })))
      const blocked = "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
      await expect.poll(async () => (await pool.query(blocked)).rowCount).toBe(1)
      await client.query('commit')
      expect((await published).map(({ duplicate }) => duplicate)).toEqual([true, false, false])
    } finally {
      client.release()
    }
  })

  it('lets the messages be limited, counted, listed and purged while no consumer runs', async () => {
    const topic = await queue.declare('unheard', { partitions: 1, messagesMax: 3 })
    const publish = (id: string, delay = 0): Promise<unknown> => committed('unheard', { id, key: 'a', delay })
    await publish('later', 3_600_000)
    await publish('a')
    await publish('b')
    await expect(publish('c')).rejects.toMatchObject({ code: 'queue-full' })
    expect(await publish('a')).toEqual({ id: 'a', duplicate: true })
    expect((await topic.counts())[0]).toMatchObject({ depth: 2, delayed: 1, oldestPublishedAt: expect.any(Number) })
    expect(await topic.peek({ partition: 0 })).toMatchObject([
      { id: 'a', position: 1 },
      { id: 'b', position: 2 },
    ])
    expect(await topic.delayed()).toMatchObject([{ id: 'later' }])
    expect(await topic.purge()).toBe(2)
    expect((await topic.counts())[0]).toMatchObject({ depth: 0, delayed: 1, oldestPublishedAt: null })
  })

  it('keeps a large backlog of committed messages ahead of a later message, even if one append cannot move them all', async () => {
    const topic = await queue.declare('behind', { partitions: 1 })
    const many = Array.from({ length: 1_010 }, (_, n) => ({ p: 0, i: `m-${n}`, k: 'a', h: '{}', b: '1', t: 1 }))
    await pool.query("select headrace_queue_publish(n, $1) from headrace_queue_topic where name = 'behind'", [JSON.stringify(many)])
    await queue.producer.publish('behind', 1, { id: 'last', key: 'a' })
    expect((await topic.peek({ partition: 0, limit: 2_000 })).map(({ id }) => id)).toEqual([...many.map(({ i }) => i), 'last'])
  })

  it('enforces messagesMax with a short delay if the limit is too large to count at each publish', async () => {
    await queue.declare('large', { partitions: 1, messagesMax: 10_001 })
    await pool.query("update headrace_queue_part set next = 10001 where topic = (select n from headrace_queue_topic where name = 'large')")
    const publish = (): Promise<unknown> => committed('large', { key: 'a' })
    await expect.poll(() => publish().catch((error: unknown) => error), { timeout: 20_000 }).toMatchObject({ code: 'queue-full' })
  })

  it('fails if the object is not a transaction, or if the transaction is in another database', async () => {
    await expect(queue.producer.publish('placed', 1, { transaction: {} })).rejects.toMatchObject({ code: 'option-invalid' })
    const elsewhere = new pg.Client({ connectionString: await newDatabase('postgres') })
    await elsewhere.connect()
    for (const transaction of [elsewhere, drizzle({ client: elsewhere }), drizzle1({ client: elsewhere })])
      await expect(queue.producer.publish('placed', 1, { transaction })).rejects.toMatchObject({ code: 'tables-missing' })
    await elsewhere.end()
  })
})

it("publishing within a transaction is refused if the queue is not in the user's database", async () => {
  const queue = createQueue({ engine: sqliteQueue({ file: `${process.env['TMPDIR'] ?? '/tmp'}/headrace-within-${process.pid}.sqlite` }) })
  await queue.declare('placed')
  await expect(queue.producer.publish('placed', 1, { transaction: {} })).rejects.toMatchObject({ code: 'queue-unsupported' })
  await queue.close()
})
