/** Tests third-party RabbitMQ clients at both ends of the write path. The clients publish commands and consume events. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { Connection } from 'rabbitmq-client'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { z } from 'zod'
import { rabbitmqQueue } from '../../src/entries/rabbitmq.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { accept, command, defineApp, reject } from '../../src/entries/index.ts'
import { type RabbitmqServer, serverMissing, startRabbitmq } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest, waitForOutcome, rowsOf, temporaryFolder } from '../support/apps.ts'

const missing = serverMissing('rabbitmq')
const noTool = serverMissing('amqp-publish')
const partitions = 2

describe.skipIf(missing !== null)(`the write path with third-party clients on RabbitMQ${missing === null ? '' : ` (${missing})`}`, () => {
  let server: RabbitmqServer
  beforeAll(async () => {
    server = await startRabbitmq()
  })
  afterAll(() => server.stop())

  it('applies the published commands in order per key, and delivers the events of the committed commands', async () => {
    const dataDir = temporaryFolder()
    const book = sqlite('book', {
      schema: 'create table if not exists sold (n integer primary key, id text not null unique, sku text not null)',
    })
    const buy = command('order.buy', {
      input: z.object({ sku: z.string(), n: z.number() }),
      key: ({ sku }) => sku,
      databases: { book },
      async run({ input, id, databases: { book } }) {
        if (input.n % 7 === 0) return reject('not-wanted')
        await book.insertMany('sold', [{ id, sku: input.sku }])
        return accept(null, { emit: [{ topic: 'order.placed', message: { id, n: input.n }, headers: { type: 'placed' } }] })
      },
    })
    const app = defineApp({
      name: 'shop',
      commands: [buy],
      dataDir,
      queuePartitions: partitions,
      queue: rabbitmqQueue({ url: server.url }),
      events: { topics: { 'order.placed': { partitions, groups: ['mail'] } } },
    })
    afterTest(() => app.stop())
    await app.start()

    const other = new Connection(server.url)
    const placed: { readonly key: unknown; readonly n: number }[] = []
    const consumers = Array.from({ length: partitions }, (_, partition) =>
      other.createConsumer(
        { queue: `headrace:order.placed:mail:${partition}`, qos: { prefetchCount: 10 }, queueOptions: { passive: true } },
        (message) => {
          placed.push({ key: message.headers?.['headrace:key'], n: (message.body as { n: number }).n })
        },
      ),
    )
    const publisher = other.createPublisher({ confirm: true })
    const routingKey = 'headrace:shop.commands:in'
    for (let n = 1; n <= 40; n++) {
      await publisher.send({ routingKey, durable: true, messageId: `c-${n}`, headers: { type: 'order.buy' } }, { sku: `s${n % 3}`, n })
      // Publish some messages twice, like a sender that does not know whether its message has arrived.
      if (n % 5 === 0)
        await publisher.send({ routingKey, durable: true, messageId: `c-${n}`, headers: { type: 'order.buy' } }, { sku: `s${n % 3}`, n })
      if (n === 20) await publisher.send({ routingKey, durable: true, messageId: 'odd', headers: { type: 'order.buy' } }, { sku: 7 })
    }
    const wanted = Array.from({ length: 40 }, (_, index) => index + 1).filter((n) => n % 7 !== 0)
    await expect.poll(() => placed.length, { timeout: 30_000 }).toBe(wanted.length)
    const rows = rowsOf<{ id: string; sku: string }>(`${dataDir}/book.sqlite`, 'select id, sku from sold order by n')
    for (const sku of ['s0', 's1', 's2']) {
      const own = wanted.filter((n) => `s${n % 3}` === sku)
      expect(rows.filter((row) => row.sku === sku).map(({ id }) => id)).toEqual(own.map((n) => `c-${n}`))
      expect(placed.filter(({ key }) => key === sku).map(({ n }) => n)).toEqual(own)
    }
    const known = await waitForOutcome(app, 'order.buy', 'c-7', AbortSignal.timeout(10_000))
    expect(known).toMatchObject({ status: 'rejected' })
    for (const consumer of consumers) await consumer.close()
    await publisher.close()
    await other.close()
  })

  it.skipIf(noTool !== null)(
    `applies commands from amqp-publish once per id, with the id in the body or in a header${skipSuffix(noTool)}`,
    async () => {
      const dataDir = temporaryFolder()
      const book = sqlite('book', { schema: 'create table if not exists sold (id text primary key not null, sku text not null)' })
      const buy = command('order.buy', {
        input: z.object({ sku: z.string() }),
        key: ({ sku }) => sku,
        databases: { book },
        async run({ input, id, databases: { book } }) {
          await book.insertMany('sold', [{ id, sku: input.sku }])
          return accept(null)
        },
      })
      const app = defineApp({
        name: 'till',
        commands: [buy],
        dataDir,
        queuePartitions: partitions,
        queue: rabbitmqQueue({ url: server.url }),
      })
      afterTest(() => app.stop())
      await app.start()
      const type = ['-H', 'type: order.buy']
      const publish = (...args: readonly string[]): Promise<unknown> =>
        promisify(execFile)('amqp-publish', [`--url=${server.url}`, '-r', 'headrace:till.commands:in', '-p', ...type, ...args])
      await publish('-b', '{"id":"in-body","sku":"a"}')
      await publish('-b', '{"id":"in-body","sku":"a"}')
      await publish('-H', 'id: in-header', '-b', '{"sku":"b"}')
      for (const id of ['in-body', 'in-header'])
        expect(await waitForOutcome(app, 'order.buy', id, AbortSignal.timeout(10_000))).toMatchObject({ status: 'committed' })
      expect(rowsOf(`${dataDir}/book.sqlite`, 'select id, sku from sold order by id')).toEqual([
        { id: 'in-body', sku: 'a' },
        { id: 'in-header', sku: 'b' },
      ])
    },
  )
})
