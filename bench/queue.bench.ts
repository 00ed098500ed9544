/**
 * Compares Headrace's queue, with its default options, with two job queues on PostgreSQL and with the bare RabbitMQ client.
 * All contenders of a group run in this process, and use one server on loopback.
 *
 * A turn publishes messages and deletes them. It then fills the queue as fast as it can, and consumes the messages.
 */
import { postgresQueue } from 'headrace/postgres'
import { createQueue, type Queue, type QueueEngine } from 'headrace/queue'
import { rabbitmqQueue } from 'headrace/rabbitmq'
import { startRabbitmq } from '../test/support/dev-servers/servers.ts'
import { inParallel, perSecond } from './driver/loops.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { type BareSettings, bareAmqp } from './queue/amqp.ts'
import { type BenchQueue, Meter, orderOf } from './queue/contender.ts'
import { graphileWorker, pgBoss } from './queue/job-queues.ts'
import { owned, postgresAt } from './servers/databases.ts'

const topic = 'orders'
const publishersAtOnce = 4_000
const header = ['measurement', 'publish', 'consume']

async function open(context: Context, engine: QueueEngine): Promise<Queue> {
  const queue = createQueue({ engine })
  context.defer(() => queue.close())
  await queue.declare(topic)
  return queue
}

function publish(queue: Queue, number: number): Promise<unknown> {
  const order = orderOf(number)
  return queue.producer.publish(topic, order, { key: order.sku })
}

const headrace = (queue: Queue): Omit<BenchQueue, 'close'> => ({
  publish: (count) => inParallel(count, publishersAtOnce, (number) => publish(queue, number)),
  async consume(count) {
    const meter = new Meter(count)
    const consumption = await queue.consumer.run(topic, () => meter.handle())
    await meter.done
    await consumption.close()
    return meter.rate()
  },
  empty: async () => (await queue.topic(topic)).purge(),
})

async function competitor(context: Context, opening: Promise<BenchQueue>): Promise<BenchQueue> {
  const queue = await opening
  context.defer(() => queue.close())
  return queue
}

/** The counts differ between the contenders, so that their turns take about equally long. */
const exercising =
  (queue: Omit<BenchQueue, 'close'>, published: number, consumed = published) =>
  async ({ quick }: Context) => {
    const [first, second] = quick ? [1_000, 1_000] : [published, consumed]
    const value = await perSecond(first, () => queue.publish(first))
    await queue.empty()
    await (queue.fill ?? queue.publish)(second)
    const consume = await queue.consume(second)
    await queue.empty()
    return { value, consume }
  }

const onPostgres = group({
  async open(context) {
    const postgres = await postgresAt(context, 0)
    const newUrl = async (): Promise<string> => (await postgres.createDatabase()).url
    return {
      'headrace': exercising(headrace(await open(context, postgresQueue({ url: await newUrl() }))), 30_000),
      'pg-boss': exercising(await competitor(context, pgBoss(await newUrl(), false)), 2_000),
      'pg-boss-batches': exercising(await competitor(context, pgBoss(await newUrl(), true)), 30_000, 10_000),
      'graphile': exercising(await competitor(context, graphileWorker(await newUrl(), false)), 2_000),
      'graphile-batches': exercising(await competitor(context, graphileWorker(await newUrl(), true)), 30_000, 10_000),
    }
  },
  report({ of, ratio }) {
    const against = (other: Parameters<typeof of>[0]) => [ratio('headrace', other), ratio('headrace', other, 'consume')]
    return [
      [
        header,
        ['PostgreSQL, messages per second', of('headrace'), of('headrace', 'consume')],
        ['… relative to pg-boss', ...against('pg-boss')],
        ['… to its batch calls', ...against('pg-boss-batches')],
        ['… to graphile-worker', ...against('graphile')],
        ['… to its batch mode', ...against('graphile-batches')],
      ],
    ]
  },
})

const rabbitMessages = 20_000
const candidates: readonly BareSettings[] = [
  { window: 256, prefetch: 250 },
  { window: 1_024, prefetch: 500 },
  { window: 2_048, prefetch: 500 },
  { window: 4_096, prefetch: 2_000 },
]

/** The warm-up round tries all candidates, and the later rounds use the fastest window and the fastest prefetch. */
async function bestBare(context: Context, url: string): Promise<Contender> {
  let settings = candidates[0] as BareSettings
  const exercise = exercising(
    await competitor(
      context,
      bareAmqp(url, () => settings),
    ),
    rabbitMessages,
  )
  return async (turn) => {
    // In the warm-up round, this keeps the first candidate from meeting a cold broker.
    const sample = await exercise(turn)
    if (turn.round >= 0) return sample
    const tried: (BareSettings & typeof sample)[] = []
    for (settings of candidates) tried.push({ ...settings, ...(await exercise(turn)) })
    const bestIn = (field: 'value' | 'consume') => tried.reduce((best, each) => (each[field] > best[field] ? each : best))
    settings = { window: bestIn('value').window, prefetch: bestIn('consume').prefetch }
    return sample
  }
}

const onRabbitmq = group({
  async open(context) {
    const { url } = await owned(context, startRabbitmq())
    const queue = await open(context, rabbitmqQueue({ url, timeoutMs: 30_000 }))
    return { headrace: exercising(headrace(queue), rabbitMessages), bare: await bestBare(context, url) }
  },
  report: ({ of, ratio }) => [
    [
      header,
      ['RabbitMQ, messages per second', of('headrace'), of('headrace', 'consume')],
      ['… relative to the bare client', ratio('headrace', 'bare'), ratio('headrace', 'bare', 'consume')],
    ],
  ],
})

export default {
  libraries: ['amqplib', 'pg-boss', 'graphile-worker'],
  groups: { postgres: onPostgres, rabbitmq: onRabbitmq },
} satisfies Bench
