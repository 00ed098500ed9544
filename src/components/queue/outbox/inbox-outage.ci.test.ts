/** Tests consumers whose inbox is in a database that temporarily accepts no writes. */
import { join } from 'node:path'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { afterTest, temporaryFolder } from '../../../../test/support/apps.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import type { Database } from '../../../databases/contract.ts'
import { postgres } from '../../../databases/postgres/database.ts'
import { sqliteTransactions } from '../../../databases/sqlite/transactions.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import { createCoordinator } from '../../transaction/index.ts'
import { createInbox, inboxSchema, type Transact } from './inbox.ts'
import type { Delivery } from '../message.ts'
import { createQueue } from '../queue.ts'
import { sqliteQueue } from '../sqlite/engine.ts'

const missing = serverMissing('postgres')

async function consume(form: 'once' | 'fresh') {
  const url = new URL(await newDatabase('postgres'))
  const admin = new pg.Client(url.href)
  await admin.connect()
  afterTest(() => admin.end())
  const proxy = await TcpProxy.to(Number(url.port))
  afterTest(() => proxy.close())
  url.port = String(proxy.port)
  const data = postgres('data', { url: url.href, schema: inboxSchema.postgres })
  const participant = await data.connect()
  await participant.migrate()
  await participant.close()
  const coordinator = await createCoordinator({ deployment: 'inbox', databases: [data], retriesMax: 0 })
  afterTest(() => coordinator.close())
  const transact: Transact = (run) => coordinator.transaction({ databases: { data } }, ({ databases }) => run(databases.data))
  const inbox = createInbox({ engine: 'postgres', transact })
  const seen = { handled: [] as string[], errors: [] as string[], calls: 0 }
  const queue = createQueue({
    engine: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }),
    onError: ({ code }) => seen.errors.push(code),
  })
  afterTest(() => queue.close())
  await queue.declare('orders', { partitions: 1 })
  const work = async ({ value, attempt }: Delivery, database: Database): Promise<void> => {
    if (value === 'bad') await database.sql`select pg_terminate_backend(pg_backend_pid())`
    seen.handled.push(`${value} ${attempt}`)
  }
  const byHand = (delivery: Delivery): Promise<void> =>
    transact(async (database) => {
      for (const each of await inbox.fresh(database, [delivery])) await work(each, database)
    })
  const handle = form === 'once' ? inbox.once(work) : byHand
  const consumer = await queue.consumer.run('orders', (delivery) => handle(delivery).finally(() => seen.calls++), {
    retries: 0,
    retryBaseMs: 2,
    retryMaxMs: 20,
  })
  const faults = {
    'unreachable': async (is: boolean) => (is ? proxy.cut() : proxy.heal()),
    'read-only': async (is: boolean) => {
      await admin.query(`alter database ${admin.database} set default_transaction_read_only = ${is}`)
      if (is) proxy.drop()
    },
  }
  return { producer: queue.producer, consumer, seen, faults }
}

it("does not dead-letter messages while the disk has space for the inbox row but not for the handler's row", async () => {
  const folder = temporaryFolder()
  const schema = `create table page (text text); ${inboxSchema.sqlite}; pragma max_page_count = 20`
  const data = sqliteTransactions({ file: join(folder, 'data.sqlite'), schema })
  afterTest(() => data.close())
  const errors: string[] = []
  const queue = createQueue({ engine: sqliteQueue({ file: join(folder, 'queue.sqlite') }), onError: ({ code }) => errors.push(code) })
  afterTest(() => queue.close())
  await queue.declare('pages', { partitions: 1 })
  for (let count = 0; count < 20; count++) await queue.producer.publish('pages', 'x'.repeat(3_000))
  const inbox = createInbox({ engine: 'sqlite', transact: data.transact })
  const keep = inbox.once<string>(({ value }, database) => database.insertMany('page', [{ text: value }]))
  const consumer = await queue.consumer.run('pages', keep, { retries: 0, retryBaseMs: 2, retryMaxMs: 20 })
  await expect.poll(() => errors.length + consumer.stats().dead).toBeGreaterThan(0)
  expect(errors[0]).toBe('disk-full')
  await data.transact((database) => database.sql`delete from page`)
  await expect.poll(() => consumer.stats()).toMatchObject({ handled: 20, dead: 0 })
})

describe.skipIf(missing !== null).each(['once', 'fresh'] as const)(`inbox.%s${missing === null ? '' : ` (${missing})`}`, (form) => {
  it.each(['read-only', 'unreachable'] as const)(
    'keeps messages in order and uses up none of their attempts while the inbox database is %s',
    async (fault) => {
      const { producer, consumer, seen, faults } = await consume(form)
      await faults[fault](true)
      for (const value of ['a', 'b']) await producer.publish('orders', value, { key: 'k' })
      await producer.publish('orders', 'keyless')
      await expect.poll(() => seen.errors.length > 1 && seen.calls > 8).toBe(true)
      await faults[fault](false)
      await expect.poll(() => consumer.stats()).toMatchObject({ handled: 3, dead: 0 })
      expect(seen.handled.filter((each) => each !== 'keyless 1')).toEqual(['a 1', 'b 1'])
      // The outage is reported once for each partition.
      expect(seen.errors).toEqual(['engine-unavailable', 'engine-unavailable'])
    },
  )

  it('counts a failed attempt if the handler terminates its own database session', async () => {
    const { producer, consumer } = await consume(form)
    for (const value of ['bad', 'a']) await producer.publish('orders', value, { key: 'k' })
    await expect.poll(() => consumer.stats()).toMatchObject({ handled: 1, dead: 1 })
  })
})
