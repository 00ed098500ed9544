/**
 * A child process of the Kafka benchmark, with its own topic. It runs each task that the parent sends, and replies with
 * the measured rate per second. Each contender has such a process, so that no contender pays for the garbage of another.
 */
import { randomUUID } from 'node:crypto'
import { on } from 'node:events'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { DatabaseSync } from 'node:sqlite'
import { Consumer, Producer, stringDeserializers, stringSerializers } from '@platformatic/kafka'
import { accept, command, defineApp } from 'headrace'
import { kafkaLog } from 'headrace/kafka'
import { z } from 'zod'
import { KafkaProducer } from '../../src/tools/dev-servers/kafka-producer.ts'
import { freePort } from '../../test/support/dev-servers/servers.ts'
import { openSqlite } from '../baselines/sqlite.ts'
import { inParallel, perSecond } from '../driver/loops.ts'
import { orderInput } from '../shop/input.ts'
import { orderOf } from '../shop/workload.ts'

export interface Task {
  readonly name: keyof typeof tasks
  readonly count: number
  /** The URL of the Headrace node, for tasks that use a node. */
  readonly url?: string
}

const { BENCH_KAFKA: kafka = '', BENCH_DATA: directory = '', BENCH_TOPIC: topic = '' } = process.env
const bootstrapBrokers = [new URL(kafka).host]
/** The number of events that are published in one Kafka transaction. Headrace's relay uses the same number. */
const pageEvents = 1_000

function once<T>(make: () => T): () => T {
  let made: T | undefined
  return () => (made ??= make())
}

const writer = once(() => kafkaLog({ url: kafka, timeoutMs: 60_000 }))

/** Publishes `count` orders, and returns the id of the last order. All orders have the same key, so they go to the same partition. */
async function publishOrders(count: number): Promise<string> {
  const run = randomUUID().slice(0, 8)
  const orders = Array.from({ length: count }, (_, index) => ({
    key: 's1',
    id: `${run}-${index}`,
    headers: { type: 'order.buy' },
    body: JSON.stringify(orderOf(index)),
  }))
  const own = await writer().writer({ app: 'other', topic })
  await own.publish(orders, '')
  await own.close()
  return `${run}-${count - 1}`
}

async function throughHeadrace({ count, url }: Task): Promise<number> {
  const applied = async (id: string): Promise<void> => {
    while (!(await (await fetch(`${url}/outcomes/order.buy/${id}`)).text()).includes('"committed"')) await pause(20)
  }
  const last = await publishOrders(count)
  return perSecond(count, () => applied(last))
}

const consumed = once(async () => {
  const consumer = new Consumer({ clientId: 'hand', groupId: 'hand', bootstrapBrokers, deserializers: stringDeserializers })
  const stream = await consumer.consume({ topics: [topic], mode: 'earliest', autocommit: 1_000, maxWaitTime: 500 })
  return { messages: stream[Symbol.asyncIterator](), baseline: openSqlite(directory) }
})

/**
 * Measures a hand-written consumer that runs one transaction per message. An order's id is its primary key, so a
 * redelivered message is harmless. Offsets are therefore committed only periodically.
 */
async function byHand({ count }: Task): Promise<number> {
  await publishOrders(count)
  const { messages, baseline } = await consumed()
  const one = async (): Promise<void> => {
    const { value, headers } = (await messages.next()).value as { value: string; headers: Map<string, string> }
    await baseline.order({ ...orderInput.parse(JSON.parse(value)), id: headers.get('id') as string })
  }
  // The first message also waits for the consumer to join its group.
  await one()
  return perSecond(count - 1, () => inParallel(count - 1, 1, one))
}

const eventOf = (index: number) => ({
  key: `b${index % 10_000}`,
  message: { order: `order-${index}`, ...orderOf(index) },
})

/**
 * Measures Headrace's event relay. Events accumulate in home while Kafka is unreachable. After a restart, the app
 * publishes the events and deletes them from home.
 */
async function relay({ count }: Task): Promise<number> {
  const emit = command('emit', {
    input: z.int(),
    key: () => 'all',
    run: async ({ input }) =>
      accept(null, { emit: Array.from({ length: 100 }, (_, index) => ({ topic, ...eventOf(input * 100 + index) })) }),
  })
  const appOn = (url: string) =>
    defineApp({ name: 'bench', dataDir: directory, commands: [emit], events: { topics: { [topic]: {} }, queue: kafkaLog({ url }) } })
  const filling = appOn(`kafka://127.0.0.1:${await freePort()}`)
  await filling.start()
  await inParallel(count / 100, 16, (index) => filling.submit(emit, index))
  await filling.stop()
  const app = appOn(kafka)
  await app.start()
  const left = async (): Promise<number> => (await app.status()).counts.events
  const rate = await perSecond(await left(), async () => {
    while ((await left()) > 0) await pause(10)
  })
  await app.stop()
  return rate
}

// Use a short retry delay. By default, the Kafka producer sleeps for a second whenever its previous transaction has not finished yet.
const producer = once(
  () =>
    new Producer({
      clientId: 'bare',
      bootstrapBrokers,
      serializers: stringSerializers,
      idempotent: true,
      transactionalId: topic,
      retries: 1_000,
      retryDelay: 2,
    }),
)

interface Row {
  readonly key: string
  readonly id: string
  readonly value: string
}

function rowsOf(count: number): Row[] {
  return Array.from({ length: count }, (_, index) => {
    const { key, message } = eventOf(index)
    return { key, id: randomUUID().slice(0, 24), value: JSON.stringify(message) }
  })
}

/** Publishes the rows in one Kafka transaction, together with a record of the publisher's progress. */
async function publishPage(rows: readonly Row[], note: number): Promise<void> {
  const messages = rows.map(({ key, id, value }) => ({ topic, key, value, headers: { id } }))
  const transaction = await producer().beginTransaction()
  await transaction.send({ messages: [...messages, { topic: `${topic}.notes`, key: topic, value: `${note}` }], acks: -1 })
  await transaction.commit()
}

/** Measures the plain Kafka client. Its events come from memory, so it has no stored events to delete. */
function bareClient({ count }: Task): Promise<number> {
  const rows = rowsOf(count)
  return perSecond(count, async () => {
    for (let at = 0; at < count; at += pageEvents) await publishPage(rows.slice(at, at + pageEvents), at)
  })
}

/**
 * Measures the plain Kafka client with a hand-written outbox. Events are read from a SQLite table, and deleted after
 * they are published.
 */
async function outbox({ count }: Task): Promise<number> {
  const database = new DatabaseSync(join(directory, `${randomUUID()}.sqlite`))
  database.exec('pragma journal_mode = wal; pragma synchronous = full; create table outbox (n integer primary key, key, id, value); begin')
  const insert = database.prepare('insert into outbox (key, id, value) values (?, ?, ?)')
  for (const { key, id, value } of rowsOf(count)) insert.run(key, id, value)
  database.exec('commit')
  const page = database.prepare('select key, id, value from outbox order by n limit ?')
  const forget = database.prepare('delete from outbox where n <= ?')
  const rate = await perSecond(count, async () => {
    for (let at = 0; at < count; at += pageEvents) {
      await publishPage(page.all(pageEvents) as unknown as Row[], at)
      forget.run(at + pageEvents)
    }
  })
  database.close()
  return rate
}

const tasks = { throughHeadrace, byHand, relay, bareClient, outbox }

const admin = await KafkaProducer.open(kafka)
await admin.makeTopic(topic, 8)
await admin.makeTopic(`${topic}.notes`, 1)
admin.close()
process.send?.('ready')
for await (const [task] of on(process, 'message') as AsyncIterable<[Task]>) process.send?.(await tasks[task.name](task))
