/**
 * Measures the latency of an idle queue, from the `publish` call to the handler. Messages are sent one at a time, with
 * a pause between them.
 */
import path from 'node:path'
import { comparison, type ContenderFactory, recordLatencies } from '../harness.ts'
import type { Queue } from 'headrace/queue'
import { orderOf } from './contender.ts'
import { onPostgres, onRabbitmq, onSqlite, topic } from './headrace.ts'
import { postgresql, rabbitmq, type Shared } from './servers.ts'

const messages = 150
/** The pause between messages. It is longer than any engine needs to process a message, so the queue is idle when each message arrives. */
const pauseMs = 8

/** Starts a consumer, and returns it together with a function that measures the latencies of one round. */
export async function idleConsumer(queue: Queue) {
  let handled = (): void => {}
  const consumption = await queue.consumer.run(topic, () => handled())
  async function measure(quick: boolean) {
    const latencies = recordLatencies()
    for (let number = 0; number < (quick ? 20 : messages); number++) {
      await new Promise((resolve) => setTimeout(resolve, pauseMs))
      const order = orderOf(number)
      const arrived = new Promise<void>((resolve) => {
        handled = resolve
      })
      const started = performance.now()
      const published = queue.producer.publish(topic, order, { key: order.sku })
      await arrived
      latencies.record(performance.now() - started)
      await published
    }
    const measured = latencies.percentiles()
    return { value: measured.p50Ms, p99: measured.p99Ms, ...measured }
  }
  return { consumption, measure }
}

function idle(open: (directory: string, url: string) => Promise<Queue>, server?: Shared): ContenderFactory {
  return async ({ directory }) => {
    const queue = await open(directory, (await server?.enter()) ?? '')
    const { consumption, measure } = await idleConsumer(queue)
    return {
      run: ({ quick }) => measure(quick),
      async close() {
        await consumption.close()
        await queue.close()
        await server?.leave()
      },
    }
  }
}

export function idleLatency() {
  return comparison({
    unit: 'ms',
    contenders: {
      sqlite: idle((directory) => onSqlite(path.join(directory, 'queue.sqlite'))),
      postgres: idle((_, url) => onPostgres(url), postgresql()),
      rabbitmq: idle((_, url) => onRabbitmq(url), rabbitmq()),
    },
    figures: [
      { name: 'idle queue on SQLite, publish to handler, p50', of: 'sqlite', goal: { atMost: 3 } },
      { name: 'idle queue on PostgreSQL, publish to handler, p50', of: 'postgres', goal: { atMost: 3 } },
      { name: 'idle queue on RabbitMQ, publish to handler, p50', of: 'rabbitmq', goal: { atMost: 5 } },
    ],
  })
}
