/**
 * The main queue benchmark. Run with `npm run bench -- queue`. It measures:
 * - Headrace's queue compared with the plain RabbitMQ client, and with job queues on PostgreSQL.
 * - The latency of a message on an idle queue.
 * - The cost of joining consumers, of failing keys and of a backlog.
 * - Everything in the `kafka` benchmark.
 *
 * The `queue-more` benchmark covers BullMQ, writing a row for each message, and self-tuned settings.
 *
 * All contenders of a comparison use the same server and run in the same process. Published messages are deleted before
 * the next contender runs. On PostgreSQL, the consumers of the other libraries commit without waiting for the disk, as
 * Headrace's consumers do. If a crash loses an acknowledgement, the message is delivered again.
 */
import { bench, type Comparison, comparison, type ContenderFactory } from './harness.ts'
import { kafkaComparisons } from './kafka/comparisons.ts'
import type { BareSettings } from './queue/amqp.ts'
import { backlogs } from './queue/backlog.ts'
import type { BenchQueue } from './queue/contender.ts'
import { failingKeys } from './queue/failing-keys.ts'
import { measured, onPostgres, onRabbitmq } from './queue/headrace.ts'
import { idleLatency } from './queue/idle.ts'
import { graphileWorker, pgBoss } from './queue/job-queues.ts'
import { joiningConsumers } from './queue/joining.ts'
import { bestBare, consuming, onServer, publishing, type Measurement } from './queue/rounds.ts'
import { newDatabase, postgresql, rabbitmq } from './queue/servers.ts'

type Operation = 'publish' | 'consume'
const uses = { publish: publishing, consume: consuming } satisfies Record<Operation, (count: number) => Measurement>

const rabbitMessages = 20_000
const bare = (window: number, prefetch: number, acknowledged: number): BareSettings => ({ window, prefetch, acknowledged })
/** The candidate settings for the plain RabbitMQ client. The client is measured with the fastest candidate. */
const windows = [bare(256, 500, 1), bare(1_024, 500, 1), bare(2_048, 500, 1), bare(4_096, 500, 1)]
const prefetches = [bare(1_024, 250, 1), bare(1_024, 500, 1), bare(1_024, 2_000, 1)]
const bulkPrefetches = [bare(1_024, 500, 50), bare(1_024, 2_000, 200)]

function publishOnBroker(): Comparison {
  const server = rabbitmq()
  const use = publishing(rabbitMessages)
  return comparison({
    unit: 'messages/s',
    contenders: {
      headrace: onServer(server, async (url) => measured(await onRabbitmq(url)), use),
      bare: bestBare(server, windows, use),
      least: bestBare(server, windows, use, 'least'),
    },
    figures: [
      { name: 'RabbitMQ, publish', of: 'headrace' },
      {
        name: 'RabbitMQ, publish relative to the bare client, best window, same message',
        ratio: ['headrace', 'bare'],
        goal: { atLeast: 0.85 },
      },
      { name: 'RabbitMQ, publish relative to the bare client, best window, only an id', ratio: ['headrace', 'least'] },
    ],
  })
}

function consumeOnBroker(): Comparison {
  const server = rabbitmq()
  const use = consuming(rabbitMessages)
  return comparison({
    unit: 'messages/s',
    contenders: {
      headrace: onServer(server, async (url) => measured(await onRabbitmq(url)), use),
      bare: bestBare(server, prefetches, use),
      bulk: bestBare(server, bulkPrefetches, use),
    },
    figures: [
      { name: 'RabbitMQ, consume', of: 'headrace' },
      { name: 'RabbitMQ, consume relative to the bare client, each acknowledged', ratio: ['headrace', 'bare'], goal: { atLeast: 0.85 } },
      { name: 'RabbitMQ, consume relative to the bare client, acknowledged in bulk', ratio: ['headrace', 'bulk'] },
    ],
  })
}

const singleJobs = 2_000
const manyJobs = 30_000
/** The number of jobs for the batch modes of pg-boss and graphile-worker. Consuming takes longer than publishing, so it uses fewer jobs. */
const batchedJobs: Record<Operation, number> = { publish: 30_000, consume: 10_000 }

function onDatabase(operation: Operation): Comparison {
  const server = postgresql()
  const contender = (count: number, open: (url: string) => Promise<BenchQueue>): ContenderFactory =>
    onServer(server, async (url) => open(await newDatabase(url)), uses[operation](count))
  const figure = (other: 'pg-boss' | 'graphile-worker', form: '' | ' in batches', atLeast: number) =>
    ({
      name: `PostgreSQL, ${operation} relative to ${other}${form === '' ? ', single jobs' : form}`,
      ratio: ['headrace', `${other}${form}`],
      goal: { atLeast },
    }) as const
  return comparison({
    unit: 'messages/s',
    contenders: {
      headrace: contender(manyJobs, async (url) => measured(await onPostgres(url))),
      'pg-boss': contender(singleJobs, (url) => pgBoss(url, false)),
      'pg-boss in batches': contender(batchedJobs[operation], (url) => pgBoss(url, true)),
      'graphile-worker': contender(singleJobs, (url) => graphileWorker(url, false)),
      'graphile-worker in batches': contender(batchedJobs[operation], (url) => graphileWorker(url, true)),
    },
    figures: [
      { name: `PostgreSQL, ${operation}`, of: 'headrace' },
      figure('pg-boss', '', 3),
      figure('graphile-worker', '', 3),
      figure('pg-boss', ' in batches', 0.7),
      figure('graphile-worker', ' in batches', 0.7),
    ],
  })
}

export default bench('queue', {
  libraries: ['amqplib', 'pg-boss', 'graphile-worker', '@platformatic/kafka'],
  comparisons: [
    publishOnBroker(),
    consumeOnBroker(),
    onDatabase('publish'),
    onDatabase('consume'),
    idleLatency(),
    ...joiningConsumers(),
    ...failingKeys(),
    ...backlogs(),
    ...kafkaComparisons(),
  ],
})
