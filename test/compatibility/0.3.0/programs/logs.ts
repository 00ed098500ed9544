/** Apps that are defined on Kafka and RocketMQ. The apps are not started, so the program needs no broker. */
import assert from 'node:assert/strict'
import { accept, command, defineApp } from 'headrace'
import { kafkaLog, kafkaLogCapabilities, type LogEngine } from 'headrace/kafka'
import { rocketmqLog, rocketmqLogCapabilities } from 'headrace/rocketmq'
import { z } from 'zod'

const buy = command('order.buy', {
  input: z.object({ sku: z.string() }),
  key: ({ sku }) => sku,
  run: async ({ input }) => accept(null, { emit: [{ topic: 'order.placed', message: input }] }),
})

const topics = { 'order.placed': {} }
assert.deepEqual([kafkaLogCapabilities.positions, rocketmqLogCapabilities.positions], [true, false])

const logs: LogEngine[] = [rocketmqLog({ url: 'rocketmq://proxy.invalid:8081', topics: ['shop.commands', 'orders'] })]
// The client for Kafka needs a newer Node.js than the rest of Headrace.
const [major = 0, minor = 0] = process.versions.node.split('.').map(Number)
if ((major === 22 && minor >= 22) || (major === 24 && minor >= 6) || major > 24)
  logs.push(kafkaLog({ url: 'kafka://one.invalid:9092,two.invalid:9092?topics=shop.commands,orders:order.buy' }))

for (const log of logs) {
  assert.deepEqual(log.commandTopics('shop'), ['shop.commands', 'orders'])
  assert.equal(defineApp({ name: 'shop', commands: [buy], queue: log, events: { topics } }).name, 'shop')
  assert.equal(defineApp({ name: 'billing', commands: [buy], events: { topics, queue: log } }).name, 'billing')
  await log.close()
}
