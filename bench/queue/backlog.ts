/**
 * Measures how a backlog of a million messages on PostgreSQL affects another topic, and how fast consumers drain that
 * backlog. Each contender has its own database.
 */
import type { Queue } from 'headrace/queue'
import pg from 'pg'
import { type Comparison, comparison, inLanes, type ContenderFactory, perSecond } from '../harness.ts'
import { orderOf } from './contender.ts'
import { measured, onPostgres, publishersAtOnce, topic } from './headrace.ts'
import { idleConsumer } from './idle.ts'
import { newDatabase, postgresql, type Shared } from './servers.ts'

const million = 1_000_000
const few = 50_000
const sized = (count: number, quick: boolean): number => (quick ? count / 50 : count)

/** Publishes `count` messages without keys, so they all go to one partition. */
const publish = (queue: Queue, name: string, count: number): Promise<void> =>
  inLanes(count, publishersAtOnce, (number) => queue.producer.publish(name, orderOf(number)))

async function open(server: Shared) {
  const url = await newDatabase(await server.enter())
  const queue = await onPostgres(url)
  const admin = new pg.Client(url)
  // Ignore connection errors, because an interrupted run stops the server before this client is closed.
  admin.on('error', () => {})
  await admin.connect()
  return {
    queue,
    /** Vacuums the message table. Otherwise autovacuum would do this work within a minute, while the other contender is being measured. */
    vacuum: () => admin.query('vacuum analyze headrace_queue_message'),
    async close() {
      await Promise.all([queue.close(), admin.end()])
      await server.leave()
    },
  }
}

function withBacklog(server: Shared, backlog: number): ContenderFactory {
  return async ({ quick }) => {
    const { queue, vacuum, close } = await open(server)
    await queue.declare('backlog')
    await publish(queue, 'backlog', sized(backlog, quick))
    await vacuum()
    return {
      async run() {
        const count = sized(few, quick)
        const value = await perSecond(count, () => Promise.all([measured(queue).consume(count), publish(queue, topic, count)]))
        const { consumption, measure } = await idleConsumer(queue)
        const latencies = await measure(quick)
        await consumption.close()
        await vacuum()
        return { ...latencies, value }
      },
      close,
    }
  }
}

function draining(server: Shared, backlog: number): ContenderFactory {
  return async ({ quick }) => {
    const { queue, vacuum, close } = await open(server)
    return {
      async run({ index }) {
        const count = sized(index < 0 ? few : backlog, quick)
        await publish(queue, topic, count)
        await vacuum()
        const rate = await measured(queue).consume(count)
        await vacuum()
        return rate
      },
      close,
    }
  }
}

export function backlogs(): Comparison[] {
  const server = postgresql()
  return [
    comparison({
      unit: 'messages/s',
      contenders: { beside: withBacklog(server, million), alone: withBacklog(server, 0) },
      figures: [
        { name: 'PostgreSQL, a topic next to a backlog of a million', of: 'beside' },
        {
          name: 'PostgreSQL, a topic next to a backlog of a million, relative to no backlog, rate',
          ratio: ['beside', 'alone'],
          goal: { atLeast: 0.9 },
        },
        {
          name: 'PostgreSQL, a topic next to a backlog of a million, relative to no backlog, p50',
          ratio: ['beside', 'alone'],
          take: 'p50Ms',
          goal: { atMost: 2 },
        },
      ],
    }),
    comparison({
      unit: 'messages/s',
      contenders: { million: draining(server, million), few: draining(server, few) },
      figures: [
        { name: 'PostgreSQL, draining a million messages', of: 'million' },
        { name: 'PostgreSQL, draining a million messages relative to a small backlog', ratio: ['million', 'few'], goal: { atLeast: 0.8 } },
      ],
    }),
  ]
}
