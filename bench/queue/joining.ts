/**
 * Compares eight consumers that start one after the other with eight consumers that start together. Measures the time
 * until each consumer has its share of the partitions, and their total throughput afterwards. The handlers only sleep,
 * so that the result does not depend on CPU speed.
 */
import path from 'node:path'
import type { Queue } from 'headrace/queue'
import { comparison, type ContenderFactory } from '../harness.ts'
import { orderOf } from './contender.ts'
import { onPostgres, onRabbitmq, onSqlite, topic } from './headrace.ts'
import { postgresql, rabbitmq, type Shared } from './servers.ts'

const consumers = 8
const handlerMs = 20
/** The delay between the starts of two consumers, in milliseconds. */
const staggerMs = 400
/** The pause after the partitions are evenly distributed, in milliseconds. The throughput is then measured for `measuredMs`. */
const settleMs = 300
const measuredMs = 1_500
/** The number of messages to publish. It is more than all consumers, with 8 concurrent handlers each, can process during a round. */
const backlog = 30_000

const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

function joining(open: (directory: string, url: string) => Promise<Queue>, apartMs: number, server?: Shared): ContenderFactory {
  return async ({ directory }) => {
    const url = (await server?.enter()) ?? ''
    const queues = await Promise.all(Array.from({ length: consumers }, () => open(directory, url)))
    const [first] = queues as [Queue]
    return {
      async run({ quick }) {
        const count = quick ? 2_000 : backlog
        await Promise.all(
          Array.from({ length: count }, (_, number) => first.producer.publish(topic, orderOf(number), { key: orderOf(number).sku })),
        )
        let handled = 0
        const handler = async (): Promise<void> => {
          await wait(handlerMs)
          handled += 1
        }
        const running: Awaited<ReturnType<Queue['consumer']['run']>>[] = []
        for (const queue of queues) {
          if (running.length > 0) await wait(apartMs)
          running.push(await queue.consumer.run(topic, handler))
        }
        const startedAt = performance.now()
        const partitionsOf = (index: number): number =>
          running[index]?.stats().partitions.filter(({ partition }) => partition >= 0).length ?? 0
        const isShared = (): boolean => running.every((_, index) => partitionsOf(index) === 16 / consumers)
        while (!isShared()) await wait(10)
        const sharedMs = performance.now() - startedAt
        await wait(quick ? 0 : settleMs)
        const [before, since] = [handled, performance.now()]
        await wait(quick ? 100 : measuredMs)
        const value = (handled - before) / ((performance.now() - since) / 1_000)
        await Promise.all(running.map((each) => each.close()))
        await (await first.topic(topic)).purge()
        return { value, sharedMs }
      },
      async close() {
        await Promise.all(queues.map((queue) => queue.close()))
        await server?.leave()
      },
    }
  }
}

function onEngine(name: string, open: (directory: string, url: string) => Promise<Queue>, server?: Shared) {
  return comparison({
    unit: 'messages/s',
    rounds: 3,
    contenders: { joining: joining(open, staggerMs, server), together: joining(open, 0, server) },
    figures: [
      {
        name: `${name}, time until all eight consumers have their shares`,
        of: 'joining',
        take: 'sharedMs',
        unit: 'ms',
        goal: { atMost: 3_000 },
      },
      {
        name: `${name}, eight consumers that start one by one, relative to eight that start together`,
        ratio: ['joining', 'together'],
        goal: { atLeast: 0.95 },
      },
    ],
  })
}

export const joiningConsumers = () => [
  onEngine('SQLite', (directory) => onSqlite(path.join(directory, 'queue.sqlite'), { inFlightMax: 100_000 })),
  onEngine('PostgreSQL', (_, url) => onPostgres(url, { inFlightMax: 100_000 }), postgresql()),
  onEngine('RabbitMQ', (_, url) => onRabbitmq(url, { inFlightMax: 100_000 }), rabbitmq()),
]
