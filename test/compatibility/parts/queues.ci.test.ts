import { DatabaseSync } from 'node:sqlite'
import amqp from 'amqplib'
import { mysql } from '../../../src/entries/mysql.ts'
import { postgres, postgresQueue, postgresQueueSql } from '../../../src/entries/postgres.ts'
import {
  createInbox,
  createQueue,
  type Delivery,
  type QueueEngine,
  startOutboxRelay,
  type Transact,
} from '../../../src/components/queue/index.ts'
import { rabbitmqQueue } from '../../../src/entries/rabbitmq.ts'
import { sqlite, sqliteQueue } from '../../../src/entries/sqlite.ts'
import { createCoordinator } from '../../../src/components/transaction/index.ts'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { accept, command, defineApp } from '../../../src/entries/index.ts'
import { afterTest, temporaryFolder } from '../../support/apps.ts'
import { partitionOf } from '../../../src/components/queue/partition.ts'
import { newDatabase, newVirtualHost } from '../../support/shared-servers.ts'
import { runSql } from '../dumps.ts'
import { type Release, releases, releasesSince, schemaOf } from '../releases.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile, storedJson } from './stored.ts'

const keys = ['a', 'b', 'c', 'd', 'e', 'f']
const each = (state: string): string[] => keys.map((key) => `${state}-${key}`)
const orders = { partitions: 3, groups: ['billing', 'mail'] }
const storedPostgres = (release: Release) => storedDatabase(release, 'queues/postgres.sql', 'postgres')
const queueOn = (engine: QueueEngine) => closedAtEnd(createQueue({ engine }))

interface Broker {
  readonly declarations: [method: 'assertQueue', ...Parameters<amqp.Channel['assertQueue']>][]
  readonly messages: { queue: string; body: string; properties: amqp.Options.Publish }[]
}

async function storedBroker(release: Release, change = (body: string) => body): Promise<string> {
  const url = await newVirtualHost()
  const { declarations, messages } = storedJson<Broker>(release, 'queues/rabbitmq.json')
  const connection = await amqp.connect(url)
  const channel = await connection.createConfirmChannel()
  for (const [method, ...args] of declarations) await channel[method](...args)
  for (const { queue, body, properties } of messages) channel.sendToQueue(queue, Buffer.from(change(body)), properties)
  await channel.waitForConfirms()
  await connection.close()
  return url
}

const engines = {
  sqlite: async (release: Release) => {
    const file = storedFile(release, 'queues/queue.sqlite')
    return { open: () => sqliteQueue({ file }), shop: sqlite('shop', { file: storedFile(release, 'queues/shop.sqlite') }) }
  },
  postgres: async (release: Release) => {
    const url = await storedPostgres(release)
    return { open: () => postgresQueue({ url }), shop: postgres('shop', { url }) }
  },
  rabbitmq: async (release: Release) => {
    const url = await storedBroker(release)
    return {
      open: () => rabbitmqQueue({ url, timeoutMs: 60_000 }),
      shop: mysql('shop', { url: await storedDatabase(release, 'queues/mariadb.sql', 'mariadb') }),
    }
  },
}
const servers = { sqlite: [], postgres: ['postgres'], rabbitmq: ['rabbitmq', 'mariadb'] } as const

for (const name of ['sqlite', 'postgres', 'rabbitmq'] as const)
  describeOn(servers[name], `a queue on ${name}`, () => {
    const hasOldQueues = (release: Release): boolean => name === 'rabbitmq' && !releasesSince('0.3.0').includes(release)
    const statesOf = (release: Release): string[] => (hasOldQueues(release) ? ['unchanged', 'upgraded'] : ['unchanged'])
    const cases = releases.flatMap((release) => statesOf(release).map((state) => [release, state] as const))
    it.each(cases)('stored by %s (%s) delivers every message once, in order per key, and accepts new messages', async (release, state) => {
      const { open, shop } = await engines[name](release)
      if (state === 'upgraded') expect((await closedAtEnd(open()).upgrade?.('orders', orders.groups))?.messages).toBeGreaterThan(20)
      const isFirst = release === '0.1.0'
      const isBroker = name === 'rabbitmq'
      // Simulate three processes: two declare the topic concurrently, and a third declares it later.
      await Promise.all([1, 2].map(() => queueOn(open()).declare('orders', orders)))
      const queue = queueOn(open())
      const topic = await queue.declare('orders', orders)
      // With RabbitMQ, 0.1.0 stored delayed messages in a separate companion queue, so the broker has none.
      const delayed = isFirst && isBroker ? [] : ['delayed']
      expect(await topic.isPaused('mail')).toBe(!isBroker)
      expect(await topic.deadLetters({ group: 'billing' })).toMatchObject([
        { message: { id: 'dead', key: 'x', malformed: null }, reason: { attempts: 1, message: expect.stringContaining('no money') } },
      ])
      await topic.redrive({ group: 'billing' })
      for (const key of keys) await queue.producer.publish('orders', { id: `new-${key}` }, { id: `new-${key}`, key })
      await queue.producer.publish('orders', { id: 'keyless-3' }, { id: 'keyless-3' })
      const coordinator = closedAtEnd(await createCoordinator({ deployment: `q${releases.indexOf(release)}`, databases: [shop] }))
      const transact: Transact = (run) => coordinator.transaction({}, (tx) => run(tx.database('shop')))
      closedAtEnd(startOutboxRelay({ engine: queue.engine, transact }))

      const mailed: Delivery[] = []
      await topic.resume('mail')
      await queue.consumer.run('orders', (delivery) => void mailed.push(delivery), { group: 'mail' })
      const all = [...each('done'), ...each('waiting'), ...each('new'), ...delayed, ...['dead', 'redriven', 'retried', 'leased', 'outbox']]
        .concat('keyless-1', 'keyless-2', 'keyless-3')
        .sort()
      await expect.poll(() => mailed.map(({ id }) => id).sort()).toEqual(all)
      for (const { id, value } of mailed) expect(value).toEqual({ id })
      for (const key of isFirst ? [...keys, ''] : keys) {
        const own = mailed.filter((delivery) => delivery.key === key && !['outbox', 'delayed'].includes(delivery.id))
        expect(own.map(({ id }) => id)).toEqual(
          key === '' ? ['keyless-1', 'keyless-2', 'keyless-3'] : [`done-${key}`, `waiting-${key}`, `new-${key}`],
        )
        expect(new Set(mailed.filter((delivery) => delivery.key === key).map(({ partition }) => partition)).size).toBe(1)
      }

      // The inbox remembers which messages were billed. It must skip both unacknowledged messages that are redelivered and
      // messages that are published again.
      for (const key of keys) await queue.producer.publish('orders', {}, { id: `done-${key}`, key })
      // The stored rows are older than the default retention, and the inbox prunes after a random number of messages.
      const retentionMs = Number.MAX_SAFE_INTEGER
      const bill = createInbox({ engine: shop.engine as 'sqlite', transact, retentionMs }).once(({ id }, database) =>
        database.insertMany('billed', [{ id }]),
      )
      const billing = await queue.consumer.run('orders', bill, { group: 'billing' })
      const billed = async () => (await transact((database) => database.sql`select id from billed`)).map(({ id }) => id).sort()
      await expect.poll(billed).toEqual(all)
      const left = async () => (await topic.counts('billing')).flatMap(({ depth, dead }) => [depth, dead]).filter((count) => count !== 0)
      await expect.poll(left).toEqual([])
      await billing.close()
      expect(await billed()).toEqual(all)
      expect((await topic.delayed({ group: 'billing' })).map(({ id }) => id)).toEqual(delayed.map(() => 'far'))
      expect((await topic.counts('billing')).reduce((sum, counts) => sum + counts.delayed, 0)).toBe(delayed.length)

      if (isFirst) {
        // Open the topic as the command line does, before any program has declared the topic.
        const left = await (queue.engine.find?.('open', ['default']) ?? queue.engine.open('open'))
        expect((await left.counts('default'))[0]?.depth).toBe(2)
        // RabbitMQ shows messages only to their consumer, so lease the partition before peeking.
        if (isBroker) await expect.poll(() => left.lease({ group: 'default', partition: 0, ttlMs: 60_000 })).not.toBeNull()
        await expect.poll(async () => (await left.peek('default', 0, 10)).map(({ id }) => id)).toEqual(['2', '4'])
        if (!isBroker)
          expect((await queue.engine.declare({ name: 'later', partitions: 1, groups: ['g'], messagesMax: 1 })).isFirstFormat).toBe(false)
      } else {
        // A schedule without a stored record would skip its first due time. So this message arrives only if the release's record
        // of the schedule is found.
        const later = { partition: 0, key: 's', id: 'due', headers: {}, body: '{}', publishedAt: 0, availableAt: null }
        await (await queue.engine.open('orders')).appendDue('yearly', Date.UTC(2200, 0), { ...later, partition: partitionOf('s', 3) })
        await expect.poll(() => mailed.map(({ id }) => id)).toContain('due')
      }
    })
  })

describeOn(['rabbitmq'], 'a queue of 0.1.0 on rabbitmq', () => {
  it('continues above stored epochs that its locks issued ahead of the clock, which an inbox may have seen', async () => {
    const url = await storedBroker('0.1.0', (body) => body.replace(/"epoch":\d+/, `"epoch":${4e15}`))
    const queue = queueOn(rabbitmqQueue({ url, timeoutMs: 60_000 }))
    await queue.declare('orders', orders)
    const epochs = new Map<number, number>()
    await queue.consumer.run('orders', ({ partition, epoch }) => void epochs.set(partition, epoch), { group: 'billing' })
    await expect.poll(() => [...epochs.values()].map((epoch) => epoch > 4e15)).toEqual([true, true, true])
  })
})

describe('a SQLite queue file stored by 0.1.0', () => {
  const release = '0.1.0'

  it('is unchanged after an upgrade that fails at its end', async () => {
    const file = storedFile(release, 'queues/queue.sqlite')
    const database = closedAtEnd(new DatabaseSync(file))
    const all = () => ['sqlite_master', 'message', 'place'].map((table) => database.prepare(`select * from ${table}`).all())
    database.exec('create table other (n integer references delayed (n)); insert into other select n from delayed')
    const before = all()
    expect(() => sqliteQueue({ file })).toThrow(/FOREIGN KEY/)
    expect(all()).toEqual(before)
  })

  it('forwards the delayed messages that it stored as a companion queue, as docs/operate/upgrading.md shows', async () => {
    const queue = queueOn(sqliteQueue({ file: `${temporaryFolder()}/queue.sqlite` }))
    await queue.declare('orders', { partitions: 3 })
    const companion = queueOn(sqliteQueue({ file: storedFile(release, 'queues/companion.sqlite') }))
    for (const topic of await companion.topics()) {
      const forward = ({ value, key, id, headers }: Delivery) => queue.producer.publish(topic, value, { key, id, headers })
      await companion.consumer.run(topic, forward, { group: 'relay', retries: 1_000 })
    }
    const delivered: Delivery[] = []
    await queue.consumer.run('orders', (delivery) => void delivered.push(delivery))
    await expect.poll(() => delivered).toMatchObject([{ id: 'delayed', key: 'd', value: { id: 'delayed' }, headers: { type: 'order' } }])
  })

  it("receives each event of an app in the partition that already holds the event's key", async () => {
    const engine = closedAtEnd(sqliteQueue({ file: storedFile(release, 'queues/queue.sqlite') }))
    const emitting = command('emit', {
      input: z.null(),
      key: () => 'a',
      run: () => accept(null, { emit: keys.map((key) => ({ topic: 'orders', key, message: 1 })) }),
    })
    const app = defineApp({ name: 'shop', commands: [emitting], dataDir: temporaryFolder(), events: { queue: engine, topics: { orders } } })
    afterTest(() => app.stop())
    await app.start()
    await app.submit(emitting, null)
    await expect.poll(async () => (await app.status()).counts.events).toBe(0)
    const topic = await engine.open('orders')
    const found = await Promise.all(
      [0, 1, 2].map(async (partition) => new Set((await topic.peek('mail', partition, 100)).map(({ key }) => key))),
    )
    expect(keys.filter((key) => found.filter((there) => there.has(key)).length !== 1)).toEqual([])
  })
})

describeOn(['postgres'], 'the queue tables of PostgreSQL', () => {
  const definitions = (url: string) =>
    runSql(
      url,
      `select pg_get_functiondef(oid) as text from pg_proc where proname like 'headrace_queue%'
       union all select indexdef from pg_indexes where tablename like 'headrace_queue%'
       union all select concat_ws(' ', table_name, column_name, data_type, is_nullable, column_default) from information_schema.columns
         where table_name like 'headrace_queue%' and column_name <> 'first_format_topics' order by 1`,
    )

  // If this test fails for a release, a table or function has changed since that release. Add a migration step for the change.
  it.each(releases)('stored by %s match those of a new queue after they are opened', async (release) => {
    const urls = [await storedPostgres(release), await newDatabase('postgres')] as const
    await closedAtEnd(postgresQueue({ url: urls[0] })).topics()
    await closedAtEnd(postgresQueue({ url: urls[1], headraceSchema: schemaOf(release) })).topics()
    const [stored, made] = await Promise.all(urls.map(definitions))
    expect(stored).toEqual(made)
  })

  it('stored by 0.1.0 require the migration script if they cannot be upgraded, and the script preserves privileges', async () => {
    const url = await storedPostgres('0.1.0')
    const account = `queue_${Date.now()}`
    await runSql(url, `create role ${account} login; grant select, insert, update, delete on all tables in schema public to ${account}`)
    const limited = queueOn(postgresQueue({ url: Object.assign(new URL(url), { username: account }).href }))
    const refusal = { code: 'tables-outdated', message: expect.stringContaining("Run postgresQueueSql('public')") }
    await expect(limited.topics()).rejects.toMatchObject(refusal)
    await expect(queueOn(postgresQueue({ url, setUp: false })).topics()).rejects.toMatchObject(refusal)
    for (const _ of [1, 2]) await runSql(url, postgresQueueSql())
    await limited.producer.publish('open', 5, { id: '5' })
    const handled: string[] = []
    await limited.consumer.run('open', ({ id }) => void handled.push(id))
    await expect.poll(() => handled.toSorted()).toEqual(['2', '4', '5'])
  })

  it('stored by 0.1.0 are unchanged if the upgrade is killed partway through', async () => {
    const url = await storedPostgres('0.1.0')
    await runSql(
      url,
      `create function die() returns event_trigger language plpgsql as 'begin perform pg_terminate_backend(pg_backend_pid()); perform pg_sleep(10); end';
       create event trigger die on ddl_command_end when tag in ('CREATE SEQUENCE') execute function die()`,
    )
    const all = async () => [await definitions(url), await runSql(url, 'select * from headrace_queue_message order by 1, 2, 3')]
    const before = await all()
    const engine = closedAtEnd(postgresQueue({ url }))
    await expect(engine.topics()).rejects.toMatchObject({ retryable: true })
    expect(await all()).toEqual(before)
    await runSql(url, 'drop event trigger die')
    expect(await engine.topics()).toEqual(['open', 'orders'])
  })
})
