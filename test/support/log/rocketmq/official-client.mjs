/**
 * An external program that uses RocketMQ's official client. The program sends a command without an `id` header, and
 * prints the resulting event.
 */
import { Producer, SimpleConsumer } from 'rocketmq-client-nodejs'

const [, , url, app] = process.argv
const { host, username, password } = new URL(url)
const options = {
  endpoints: host,
  namespace: '',
  requestTimeout: 30_000,
  sessionCredentials: { accessKey: username, accessSecret: password },
  logger: { info() {}, warn() {}, error() {} },
}

const producer = new Producer({ ...options, topic: `${app}_commands` })
await producer.startup()
const body = Buffer.from('{"name":"ann","n":1}')
const properties = new Map([['type', 'counter.add']])
const { messageId } = await producer.send({ topic: `${app}_commands`, messageGroup: 'ann', properties, body })

const subscriptions = new Map([[`${app}_events`, 'added']])
const consumer = new SimpleConsumer({ ...options, consumerGroup: `${app}-events`, subscriptions, awaitDuration: 5_000 })
await consumer.startup()
let event
while (event === undefined) [event] = await consumer.receive(1, 10_000)
const { messageGroup: group, tag, keys } = event
console.log(JSON.stringify({ messageId, group, tag, keys, body: JSON.parse(event.body), id: event.properties.get('id') }))
process.exit(0)
