/**
 * Compares orders that Headrace reads from Kafka with orders over HTTP, and with a hand-written consumer. Also compares
 * Headrace's event publishing with the plain Kafka client.
 *
 * One broker shares the CPU cores with the contenders. All code that uses the Kafka client runs in child processes.
 * The orders of a round are published in one transaction. They are therefore all available when the measurement starts,
 * and their producer uses no CPU during the measurement.
 */
import { randomUUID } from 'node:crypto'
import { kafkaArtifacts, startKafka } from '../../src/tools/dev-servers/kafka.ts'
import { javaMissing } from '../../src/tools/dev-servers/maven.ts'
import { endChild, forkChild, nextMessage, startNode } from '../embedded/child.ts'
import { load } from '../embedded/load.ts'
import { type Comparison, comparison, type ContenderFactory, shared } from '../harness.ts'
import type { Task } from './tasks.ts'

/** Returns the Kafka comparisons. If Kafka cannot run on this machine, prints the reason and returns an empty list. */
export function kafkaComparisons(): Comparison[] {
  const missing = javaMissing(kafkaArtifacts)
  if (missing !== null) {
    console.error(`Kafka is not measured: ${missing}`)
    return []
  }
  const broker = shared(async () => {
    const server = await startKafka({ isFast: true })
    return { url: server.url, close: () => server.stop() }
  })

  const shop = shared(async (workplace) => {
    const { url: kafka } = await broker.enter(workplace)
    const other = await forkChild('../kafka/tasks.ts', [kafka, workplace.directory, 'bench.commands'])
    const { child, url } = await startNode(workplace.directory, { HEADRACE_QUEUE: kafka })
    const headers = { 'content-type': 'application/json', 'idempotency-key': randomUUID() }
    await fetch(`${url}/commands/shop.fill`, { method: 'POST', headers, body: '{}' })
    const close = () => Promise.all([endChild(child), endChild(other.child)]).then(() => broker.leave())
    return { url, pid: child.pid as number, other: other.child, close }
  })

  const overHttp: ContenderFactory = async (workplace) => {
    const { url, pid } = await shop.enter(workplace)
    const seconds = workplace.quick ? 1 : 4
    return { run: () => load({ url, pid, route: '/commands/order.buy', connections: 256, seconds }), close: () => shop.leave() }
  }

  const throughKafka: ContenderFactory = async (workplace) => {
    const { url, other } = await shop.enter(workplace)
    return {
      run: () => runInChild(other, { name: 'throughHeadrace', count: workplace.quick ? 5_000 : 100_000, url }),
      close: () => shop.leave(),
    }
  }

  const alone =
    (name: Task['name'], count: number): ContenderFactory =>
    async (workplace) => {
      const { url } = await broker.enter(workplace)
      const { child } = await forkChild('../kafka/tasks.ts', [url, workplace.directory, name.toLowerCase()])
      return {
        run: () => runInChild(child, { name, count: workplace.quick ? count / 10 : count, url }),
        close: () => endChild(child).then(() => broker.leave()),
      }
    }

  return [
    comparison({
      unit: 'orders/s',
      rounds: 7,
      contenders: { kafka: throughKafka, http: overHttp, hand: alone('byHand', 8_000) },
      figures: [
        { name: 'Kafka, orders', of: 'kafka' },
        { name: 'Kafka, orders via HTTP for comparison, 256 connections', of: 'http' },
        { name: 'Kafka, a consumer by hand', of: 'hand' },
        { name: 'Kafka, orders relative to orders via HTTP, 256 connections', ratio: ['kafka', 'http'], goal: { atLeast: 0.7 } },
        {
          name: 'Kafka, orders relative to a consumer by hand, one transaction per message',
          ratio: ['kafka', 'hand'],
          goal: { atLeast: 10 },
        },
      ],
    }),
    comparison({
      unit: 'events/s',
      rounds: 7,
      contenders: { headrace: alone('relay', 100_000), bare: alone('bareClient', 100_000), outbox: alone('outbox', 100_000) },
      figures: [
        { name: 'Kafka, published events', of: 'headrace' },
        {
          name: 'Kafka, published events relative to the bare client, in transactions',
          ratio: ['headrace', 'bare'],
          goal: { atLeast: 0.8 },
        },
        { name: 'Kafka, published events relative to the same client with an outbox by hand', ratio: ['headrace', 'outbox'] },
      ],
    }),
  ]
}

function runInChild(child: Parameters<typeof endChild>[0], task: Task): Promise<number> {
  child.send(task)
  return nextMessage<number>(child)
}
