/**
 * Compares orders that the shop on SQLite reads from Kafka with orders over HTTP, and with a hand-written consumer. Also
 * compares Headrace's events with the bare Kafka client. One broker shares the cores with the contenders.
 *
 * The orders of a turn are published in one transaction. So they are all available when the measurement starts, and their
 * producer takes no CPU time from it.
 */
import { startKafka } from '../test/support/dev-servers/servers.ts'
import { steady } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import type { Task } from './kafka/tasks.ts'
import { owned, storeInSqlite, verified } from './servers/databases.ts'
import { nextMessage, startChild, startNode } from './servers/processes.ts'
import { ordersOf, shop } from './shop/workload.ts'

const header = ['measurement', 'result']

/** Starts a process for a contender, and returns a function that runs a task in this process. */
async function startTasks(context: Context, kafka: string, topic: string, environment = {}) {
  const file = new URL('./kafka/tasks.ts', import.meta.url)
  const child = startChild(context, file, { BENCH_KAFKA: kafka, BENCH_TOPIC: topic, BENCH_DATA: context.directory(), ...environment })
  await nextMessage(child)
  return (task: Task): Promise<number> => {
    child.send(task)
    return nextMessage(child)
  }
}

const orders = group({
  async open(context) {
    const { url: kafka } = await owned(context, startKafka({ isFast: true }))
    const [store, byHandStore] = [storeInSqlite(context, shop), storeInSqlite(context, shop)]
    const [producer, consumer] = [
      await startTasks(context, kafka, 'shop.commands'),
      await startTasks(context, kafka, 'hand', byHandStore.environment),
    ]
    const node = await startNode(context, store, { environment: { HEADRACE_QUEUE: kafka } })
    return {
      'kafka': verified(store, async ({ quick }) => {
        const [warmUp, count] = quick ? [100, 1_000] : [8_000, 40_000]
        store.acknowledged += warmUp + count
        await producer({ name: 'throughHeadrace', count: warmUp, url: node.url })
        return producer({ name: 'throughHeadrace', count, url: node.url })
      }),
      'http': steady(node, ordersOf(1), 256),
      'by-hand': verified(byHandStore, ({ quick }) => {
        const count = quick ? 200 : 5_000
        byHandStore.acknowledged += count
        return consumer({ name: 'byHand', count })
      }),
    }
  },
  report: ({ of, ratio }) => [
    [
      header,
      ['orders per second for one product', of('kafka')],
      ['… relative to HTTP with 256 connections', ratio('kafka', 'http')],
      ['… to a consumer with one transaction per message', ratio('kafka', 'by-hand')],
    ],
  ],
})

const events = group({
  async open(context) {
    const { url: kafka } = await owned(context, startKafka({ isFast: true }))
    const publishing = async (name: Task['name']): Promise<Contender> => {
      const run = await startTasks(context, kafka, name.toLowerCase())
      return ({ quick }) => run({ name, count: quick ? 2_000 : 60_000 })
    }
    return { headrace: await publishing('relay'), bare: await publishing('bareClient'), outbox: await publishing('outbox') }
  },
  report: ({ of, ratio }) => [
    [
      header,
      ['events published per second', of('headrace')],
      ['… relative to the bare client, sending from memory', ratio('headrace', 'bare')],
      ['… to that client with an outbox table', ratio('headrace', 'outbox')],
    ],
  ],
})

export default { libraries: ['@platformatic/kafka'], groups: { orders, events } } satisfies Bench
