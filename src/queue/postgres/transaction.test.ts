/** Publishing within transactions of users, on the clients that they use. */
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { Kysely, PostgresDialect } from 'kysely'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import { createQueue, type Queue } from '../index.ts'
import { sqliteQueue } from '../sqlite/engine.ts'
import { postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')
/** What no escape may get wrong. */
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
    await queue.declare('placed', { partitions: 2 })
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
    'Drizzle': (id, end) =>
      drizzle(pool).transaction(async (transaction) => {
        await transaction.execute(sql`insert into orders (id) values (${id})`)
        await end(transaction)
      }),
    'postgres.js': (id, end) =>
      other.begin(async (transaction) => {
        await transaction`insert into orders (id) values (${id})`
        await end(transaction)
      }),
  }

  it.for(Object.keys(clients))('of %s does it if and only if that commits, and holds up no other publisher', async (name) => {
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
  })

  it('keeps what others publish while the same id is published without the transaction', async () => {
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

  it('bounds, counts, shows and purges such messages while nobody consumes', async () => {
    const topic = await queue.declare('unheard', { partitions: 1, messagesMax: 3 })
    const publish = (id: string, delay = 0): Promise<unknown> =>
      queue.producer.publish('unheard', 1, { id, key: 'a', delay, transaction: pool })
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

  it('lets serializable transactions publish side by side', async () => {
    await queue.declare('strict', { partitions: 1, messagesMax: 2 })
    const both = [await pool.connect(), await pool.connect()]
    try {
      for (const client of both) await client.query('begin isolation level serializable')
      for (const transaction of both) await queue.producer.publish('strict', 1, { key: 'a', transaction })
      for (const client of both) await client.query('commit')
    } finally {
      for (const client of both) client.release(true)
    }
  })

  it('says so when it is none, or when the queue is elsewhere', async () => {
    await expect(queue.producer.publish('placed', 1, { transaction: {} })).rejects.toMatchObject({ code: 'option-invalid' })
    const elsewhere = new pg.Client({ connectionString: await newDatabase('postgres') })
    await elsewhere.connect()
    for (const transaction of [elsewhere, drizzle(elsewhere)])
      await expect(queue.producer.publish('placed', 1, { transaction })).rejects.toMatchObject({ code: 'tables-missing' })
    await elsewhere.end()
  })
})

it('is refused where the queue is not in a database of the user', async () => {
  const queue = createQueue({ engine: sqliteQueue({ file: `${process.env['TMPDIR'] ?? '/tmp'}/headrace-within-${process.pid}.sqlite` }) })
  await queue.declare('placed')
  await expect(queue.producer.publish('placed', 1, { transaction: {} })).rejects.toMatchObject({ code: 'queue-unsupported' })
  await queue.close()
})
