/** Apps that are defined on Kafka and RocketMQ. The apps are not started, so the program needs no broker. */
import assert from 'node:assert/strict'
import { accept, command, defineApp } from 'headrace'
import { kafkaLog } from 'headrace/kafka'
import { rocketmqLog } from 'headrace/rocketmq'
import { z } from 'zod'

const buy = command('order.buy', {
  input: z.object({ sku: z.string() }),
  key: ({ sku }) => sku,
  run: async ({ input }) => accept(null, { emit: [{ topic: 'order.placed', message: input }] }),
})

const topics = { 'order.placed': {} }
for (const log of [rocketmqLog({ url: 'rocketmq://proxy.invalid:8081' }), kafkaLog({ url: 'kafka://one.invalid:9092,two.invalid:9092' })]) {
  assert.equal(defineApp({ name: 'shop', commands: [buy], queue: log, events: { topics } }).name, 'shop')
  assert.equal(defineApp({ name: 'billing', commands: [buy], events: { topics, queue: log } }).name, 'billing')
  await log.close()
}
